"""Pins the form that each plain field takes in flags, help, Compose files, Docker's JSON, the engine and inspect."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from attrs import asdict, evolve

from swarm.commands.compose.export import build_compose_file, dump_compose_yaml
from swarm.commands.compose.keys import SECTIONS
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import ComposeFile, read_stack
from swarm.commands.services.fields import build_spec_fields
from swarm.commands.services.flags import SERVICE_FLAGS
from swarm.commands.services.spec import build_new_spec, build_updated_spec
from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec, render_service_spec
from swarm.executors.base import Workload
from swarm.executors.docker.config import build_container_config
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import ContainerSpec, ServiceSpec
from tests.conftest import Golden
from tests.docker_api.fields.test_service import NAMES
from tests.executors.docker.test_config import IDS

COMPOSE_VALUES = {
    "working_dir": "/w", "user": "u", "group_add": "[b, a]", "hostname": "h", "stop_signal": "SIGINT", "tty": "true",
    "stdin_open": "true", "read_only": "true", "init": "true", "cap_add": "[SYS_TIME]", "cap_drop": "[MKNOD, KILL]",
    "dns": "[192.0.2.53, '']", "dns_search": "a.example", "dns_opt": "['timeout:1', rotate]", "oom_score_adj": "9",
    "cpuset": "0-1", "privileged": "true", "ipc": "host", "userns_mode": "host", "cgroup": "private", "runtime": "runsc",
}  # fmt: skip
OTHER_SETTINGS = """
    entrypoint: e, command: c, environment: {A: b}, labels: {a: b}, volumes: [/d], stop_grace_period: 1m, pid: host,
    extra_hosts: ['a:10.0.0.1'], security_opt: [no-new-privileges], devices: [/dev/fuse], sysctls: {net.a: 1}, gpus: all,
    ulimits: {nofile: 5}, healthcheck: {disable: true}, mem_limit: 64m, memswap_limit: 64m, logging: {driver: none}
"""
"""The settings that are printed between the plain fields."""
FLAG_VALUES: dict[str, Any] = {
    "workdir": "/x", "user": "", "stop_signal": "HUP", "hostname": "i", "group": ["c"], "group_add": ["a", "c"],
    "group_rm": ["a"], "dns": ["192.0.2.1"], "dns_add": ["192.0.2.2"], "dns_rm": ["192.0.2.53"], "dns_search": ["b"],
    "dns_search_add": ["c"], "dns_search_rm": ["d"], "dns_option": ["ndots:1", "ndots:2"], "dns_option_add": ["timeout:2"],
    "dns_option_rm": ["timeout"], "privileged": False, "ipc": "none", "userns": "", "cgroupns": "host", "uts": "host",
    "runtime": "kata", "tty": False, "read_only": False, "init": False, "cap_add": ["CHOWN"], "cap_drop": ["ALL"],
    "oom_score_adj": 0,
}  # fmt: skip


def parse_service(settings: str) -> ServiceSpec:
    text = f"services: {{web: {{image: app, network_mode: bridge, {settings}}}}}"
    return read_stack("s", [ComposeFile("c", text, "/here")], {}, lambda path: b"").services[0]


def build_full_spec() -> ServiceSpec:
    return parse_service("".join(f"{key}: {value}, " for key, value in COMPOSE_VALUES.items()) + OTHER_SETTINGS)


def build_other_runtimes() -> dict[str, ServiceSpec]:
    return {
        "process": build_new_spec({"name": "p", "workdir": "/w", "user": "u", "stop_signal": "INT"}, ["true"]),
        "generic": build_new_spec({"name": "g", "kind": "wasm"}, []),
    }


def flatten_json(path: str, value: Any) -> Iterator[str]:
    if isinstance(value, dict) and value:
        for key in sorted(value):
            yield from flatten_json(f"{path}.{key}", value[key])
    else:
        yield f"{path} = {value!r}"


def render_forms(spec: ServiceSpec) -> Iterator[str]:
    yield from (f"inspect {name}: {text}" for name, text in build_spec_fields(spec) if text)
    document = render_service_spec(spec, NAMES)
    yield from flatten_json("docker", document["TaskTemplate"]["ContainerSpec"])
    if isinstance(container := spec.task.runtime, ContainerSpec):
        parsed = parse_service_spec(json.loads(json.dumps(document)), BLANK_SERVICE_SPEC, NAMES)
        yield f"lost in Docker's JSON: {describe_spec_changes(spec, evolve(spec, task=parsed.task))}"
        yield from flatten_json("engine", build_container_config(Workload(*IDS, "here", spec), container))
        yield from (f"export {line}" for line in dump_compose_yaml(build_compose_file("s", [spec], ())).splitlines())


def describe_outcome(before: ServiceSpec, build: Callable[[], ServiceSpec]) -> str:
    try:
        after = build()
    except ComposeError as error:
        return f"error: {error.problems}"
    except ValueError as error:
        return f"error: {error}"
    old, new = (set(flatten_json("", asdict(spec.task.runtime))) for spec in (before, after))
    return "; ".join([f"diff {describe_spec_changes(before, after)}", *sorted(new - old)])


def test_flags_and_compose_keys(golden: Golden) -> None:
    lines = [f"{it.panel} | {it.name} {it.short} {it.takes.name} {it.on.name} | {it.help}" for it in SERVICE_FLAGS]
    lines += [f"{name} {key.fate} {key.text}".strip() for name, key in sorted(SECTIONS["services.NAME"].items())]
    golden("plain_fields/names.txt", "\n".join(lines) + "\n")


def test_flags_change_each_runtime(golden: Golden) -> None:
    lines = [
        f"{name} {key}={value}: {describe_outcome(spec, partial(build_updated_spec, spec, {key: value}, []))}"
        for name, spec in {"container": build_full_spec(), **build_other_runtimes()}.items()
        for key, value in FLAG_VALUES.items()
    ]
    golden("plain_fields/flags.txt", "\n".join(lines) + "\n")


def test_compose_values_are_parsed_and_validated(golden: Golden) -> None:
    blank = parse_service("")
    lines = [
        f"{key}: {value}: {describe_outcome(blank, partial(parse_service, f'{key}: {value}'))}"
        for key, valid in {**COMPOSE_VALUES, "uts": "host"}.items()
        for value in (valid, "null", "''", "false", "-1001", "{a: b}")
    ]
    golden("plain_fields/compose.txt", "\n".join(lines) + "\n")


def test_output_forms(golden: Golden) -> None:
    specs = {"blank": parse_service(""), "full": build_full_spec(), **build_other_runtimes()}
    lines = [line for name, spec in specs.items() for line in (f"# {name}", *render_forms(spec))]
    usual = set(render_forms(specs["blank"]))
    for key, value in [*COMPOSE_VALUES.items(), ("init", "false"), ("uts", "host, cgroup: host, runtime: kata")]:
        lines.append(f"# {key}: {value}")
        lines += [line for line in render_forms(parse_service(f"{key}: {value}")) if line not in usual]
    golden("plain_fields/output.txt", "\n".join(lines) + "\n")
