"""Generates Compose files and their env files from a seed, using common keys in all their forms, some of them invalid."""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import Any

from attrs import frozen

DIRECTORY = "/project"
"""The directory that contains the files of a case."""
ENVIRONMENT = {"A": "va", "B": "", "PORT": "8000", "ON": "true", "HOME": "/home/me"}


@frozen
class Case:
    """A test case: file contents by name, and the names of the Compose files among them. Later files override earlier ones."""

    files: Mapping[str, str]
    named: tuple[str, ...]

    def as_json(self) -> dict[str, Any]:
        return {"files": dict(self.files), "named": list(self.named)}

    @staticmethod
    def from_json(found: Mapping[str, Any]) -> Case:
        return Case(found["files"], tuple(found["named"]))


_TEXT = (
    "$A", "${A}", "${B:-x}", "${C-d}", "${C:-$A}", "${A:+y}", "${B+z}", "${B:+w}", "$$", "$", "$(x)", "$1", "${C}", "plain",
    "a b", "-", ":", "=", "#", "5", "{{.Task.Slot}}", "\\\\", "ü", "${C:-2y$$05}", "/", ".", "é", "${A:?no}",
)  # fmt: skip
"""The fragments from which strings are built."""
_LINE = (
    '"', "'", "x", " ", " # c", "#", "$A", "${C:-d}", "\\n", "\\t", "\\\\", "\\'", '\\"', "\\$A", "$$", "y z", "=", ":", ",",
    "\t", "{", "}", "\\d", "\\", "//", "$", "$1", "\\0101", "\\x", "!", "é",
)  # fmt: skip
"""The fragments from which env file values are built."""

_KEYS: Mapping[str, tuple[str, ...]] = {
    "command": ("sleep 60", "[sleep, '60']", "[]", "''", "sh -c 'echo \"a b\"'", "['$$A', $A]", "null"),
    "entrypoint": ("/run", "[/run, -x]", "[]", "''", "null"),
    "environment": (
        "{A: , C: , D: 1}",
        "[A, C, D=$A]",
        "{E: yes, F: 'no', G: 22:22}",
        "{H: 1.10, I: 010, J: 1e3, K: True}",
        "[L=1.10]",
        "null",
        "{M: '{{.Task.Slot}}'}",
        "{ON: , B: }",
    ),
    "env_file": (
        "one.env",
        "[one.env, two.env]",
        "[{path: none.env, required: false}]",
        "[two.env, {path: one.env}]",
    ),
    "labels": ("{a: b, c: }", "[a=b, c]", "{d: $A}", "null", "{e: 1.0, f: 0x1F}"),
    "ports": (
        "['80']",
        "[80]",
        "['$PORT:80']",
        "[8080:80/udp]",
        "['53:53/UDP']",
        "[8000-8002:80-82]",
        "['0.0.0.0:81:81']",
        "[22:22]",
        "[{target: 80, published: 8081, mode: host}]",
        "[{target: 80, published: '8082', protocol: udp}]",
        "[':80']",
        "[8090:80, 8090:80]",
    ),
    "volumes": (
        "[data:/d]",
        "['./x:/x:ro']",
        "[/anonymous]",
        "[{type: bind, source: ./y, target: /y}]",
        "[data:/d, other:/d]",
        "[{type: tmpfs, target: /t, tmpfs: {size: 1m}}]",
        "[{type: volume, source: data, target: /e, volume: {nocopy: true}}]",
        "['~/z:/z']",
        "['data:/d/']",
        "['./x:/x:rshared']",
        "[data:/d:Z]",
    ),
    "tmpfs": ("/run", "[/run, '/tmp:size=1m']", "['/run:mode=1777,size=64k']"),
    "healthcheck": (
        "{test: 'curl x', interval: 1m30s}",
        "{test: [CMD, x], retries: 3, timeout: .5s}",
        "{disable: true}",
        "{test: [NONE]}",
        "{interval: 1h, start_period: 1m}",
    ),
    "deploy": (
        "{replicas: 2}",
        "{mode: global}",
        "{mode: ''}",
        "{labels: {a: b}}",
        "{labels: [a=b]}",
        "{resources: {limits: {cpus: 0.5}}}",
        "{resources: {limits: {cpus: '0.5', memory: 64M, pids: 5}, reservations: {memory: 32m}}}",
        "{endpoint_mode: dnsrr}",
        "{restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3, window: 2m}}",
        "{restart_policy: {condition: always}}",
        "{update_config: {parallelism: 2, delay: 10s, order: start-first, max_failure_ratio: 0.3}}",
        "{replicas: ${C:-3}}",
        "{placement: {constraints: [node.role==manager], preferences: [{spread: node.labels.a}], max_replicas_per_node: 1}}",
    ),
    "logging": ("{driver: json-file, options: {max-size: 10m}}", "{options: {max-file: 3}}", "{driver: ''}"),
    "networks": ("[front]", "{front: {aliases: [x]}}", "[front, back]", "{front: }", "[default]"),
    "extra_hosts": ("['h:1.1.1.1']", "{h: 1.1.1.1}", "['h=1.1.1.1', 'h=2.2.2.2']", "['h:::1']"),
    "secrets": (
        "[s]",
        "[{source: s, target: t, mode: 0440}]",
        "[{source: s, uid: '5', mode: '400'}]",
        "[{source: s, mode: 440}]",
    ),
    "configs": ("[c]", "[{source: c, target: /c}]", "[{source: c, mode: 0o444}]"),
    "ulimits": ("{nofile: 5}", "{nofile: {soft: 1, hard: 2}}"),
    "restart": ("always", "'no'", "no", "on-failure:3", "''", "unless-stopped"),
    "stop_grace_period": ("1m30s", "500ms", ".5s", "1w"),
    "mem_limit": ("64m", "64MB", "1.5g", "67108864"),
    "shm_size": ("64m", "'1gb'"),
    "cpus": ("0.5", "'1'"),
    "user": ("'1000'", "1000:1000", "me"),
    "hostname": ("h", "'{{.Node.Hostname}}'", "''"),
    "working_dir": ("/w", "''"),
    "tty": ("true", "yes", "'y'", "${ON}"),
    "init": ("true", "'false'"),
    "read_only": ("true", "off"),
    "cap_add": ("[SYS_TIME]", "[ALL, ALL]"),
    "group_add": ("[a, 5]",),
    "sysctls": ("{net.core.somaxconn: 1024}", "[net.core.somaxconn=1024]"),
    "security_opt": ("[no-new-privileges:true]", "['label=disable']"),
    "stop_signal": ("SIGINT", "'9'"),
    "platform": ("linux/amd64", "linux", "''"),
    "profiles": ("[debug]", "[]"),
    "extends": ("other", "{service: other}", "{file: more.yaml, service: base}"),
    "network_mode": ("host", "bridge", "''"),
    "scale": ("2",),
    "pids_limit": ("9",),
    "x-own": ("{a: [1]}",),
}
_WRONG: Mapping[str, tuple[str, ...]] = {
    "extends": ("nope",),
    "env_file": ("none.env",),
    "healthcheck": ("{test: [x]}",),
    "hostname": ('"${B:?no}"', '"${"', '"${A"'),
    "imge": ("x",),
    "mem_limit": ("lots",),
    "networks": ("[nope]",),
    "ports": ("['8000-8002:80-81']", "[a]"),
    "secrets": ("[{source: s, mode: 440}]", "[nope]"),
    "stop_grace_period": ("'1m 30s'",),
    "stop_signal": ("9",),
    "volumes": ("[nope:/n]", "['data:/d:x']"),
}
"""Values that make a file invalid for swarm, Docker Compose, or both."""
_OVER: Mapping[str, tuple[str, ...]] = {
    **_KEYS,
    "ports": (*_KEYS["ports"], "!reset []", "!override ['99:99']"),
    "environment": (*_KEYS["environment"], "!reset {}", "!override {Z: 1}", "{D: !reset '', Z: 2}"),
    "volumes": (*_KEYS["volumes"], "!reset null", "!override [/only]"),
    "command": (*_KEYS["command"], "!reset []"),
}
"""The values used in override files."""
_REST = """
networks: {front: , back: {driver: overlay, labels: {a: b}}}
volumes: {data: , other: {name: "${B}"}, local: {driver: local, driver_opts: {type: none, o: bind, device: ./l}}}
secrets: {s: {file: ./secret}}
configs: {c: {content: "x $A $$B"}}
"""


def draw(seed: int) -> Case:
    """Generate the test case for `seed`."""
    chance = random.Random(seed)
    files = {
        "one.env": _env_file(chance),
        "two.env": _env_file(chance),
        "secret": "hidden",
        "more.yaml": f"services:\n  base:\n{_service(chance, 2, _KEYS)}",
        "compose.yaml": f"services:\n  web:\n{_service(chance, 4, _KEYS)}  other:\n{_service(chance, 2, _KEYS)}{_REST}",
    }
    if chance.random() < 0.4:
        files[".env"] = _env_file(chance)
    named = ["compose.yaml"]
    if chance.random() < 0.4:
        files["over.yaml"] = f"services:\n  web:\n{_service(chance, 3, _OVER)}"
        named.append("over.yaml")
    return Case(files, tuple(named))


def _service(chance: random.Random, most: int, keys: Mapping[str, tuple[str, ...]]) -> str:
    names = chance.sample([*keys], chance.randint(1, most))
    values = {name: chance.choice(keys[name]) for name in names}
    if keys is _KEYS and chance.random() < 0.05:
        values.pop("profiles", None)  # a service in an inactive profile is not validated
        wrong = chance.choice([*_WRONG])
        values[wrong] = chance.choice(_WRONG[wrong])
    lines = [f"    {name}: {value}\n" for name, value in values.items()]
    text = "".join(chance.choices(_TEXT, k=chance.randint(1, 4))).replace('"', "")
    drawn = f'    working_dir: "/{text}"\n' if "working_dir" not in names else ""
    return "".join(["    image: nginx\n", drawn, *lines])


def _env_file(chance: random.Random) -> str:
    lines = []
    for name in ("V", "W", "D", "V"):
        quote = chance.choice(("", "", '"', '"', "'"))
        pieces = [piece for piece in _LINE if piece != quote and not (quote and piece == "\\")]
        body = "".join(chance.choices(pieces, k=chance.randint(1, 4)))
        separator = chance.choice(("=", "=", "=", " = ", ": "))
        lines.append(chance.choice(("", "", "export ", "# c\n")) + f"{name}{separator}{quote}{body}{quote}")
    return "\n".join([*lines, chance.choice(("A", "", "NONE")), ""])
