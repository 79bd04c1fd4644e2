"""Checks the published matrix of Compose keys: supported keys have an effect, and all others are reported."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from swarm.commands.compose.keys import SECTIONS, ComposeKey, SupportLevel
from swarm.commands.compose.source.printer import to_yaml
from swarm.commands.compose.source.syntax import parse_documents
from swarm.commands.compose.source.text import ComposeError, SourceText, Value
from swarm.commands.compose.stack import ComposeFile, Stack, read_stack

DOCUMENT = Path(__file__).parents[3] / "docs" / "reference/compose.md"
MARK = "<!-- The rest is written by tests/commands/compose/test_matrix.py --rewrite -->\n"
FILES = {
    "/here/vars.env": b"FROM_FILE=1",
    "/here/key": b"secret",
    "/here/more.yaml": b"services: {more: {image: x}}",
}
GPU = "services.NAME.deploy.resources.reservations.generic_resources[]"

AROUND = {
    "": """{
        services: {other: {image: other, secrets: [theirs], configs: [own], networks: [n], volumes: ['vol:/v', '.:/p', '/s:/s']}},
        networks: {n: }, volumes: {vol: },
        configs: {own: {content: c}}, secrets: {theirs: {environment: KEY}}
    }""",
    "services.NAME": "{image: nginx}",
    "services.NAME.x-routes[]": "{host: a.example, path: /p, port: 80, auth: theirs, allow: 192.0.2.7}",
    "services.NAME.x-autoscale": "{replicas: 1..5, metrics: [cpu=70%]}",
    f"{GPU}.discrete_resource_spec": "{kind: gpu, value: 1}",
    "services.NAME.x-members": "{ready: a, verify: b}",
    "services.NAME.x-schedule": "{times: '@daily'}",
    "services.NAME.ulimits.LIMIT": "{soft: 1, hard: 2}",
    "services.NAME.env_file[]": "{path: none.env}",
    "services.NAME.ports[]": "{target: 80, mode: host}",
    "services.NAME.volumes[]": "{type: volume, target: /d}",
    "services.NAME.volumes[].bind": "{type: bind, source: /s}",
    "services.NAME.volumes[].tmpfs": "{type: tmpfs}",
    "services.NAME.devices[]": "{source: /dev/a}",
    "services.NAME.deploy.resources.reservations.devices[]": "{capabilities: [gpu]}",
    "services.NAME.secrets[]": "{source: theirs}",
    "services.NAME.configs[]": "{source: own}",
    "networks.NAME": "{}",
    "volumes.NAME.x-copies": "{}",
    "volumes.NAME.x-backup": "{to: near}",
    "volumes.NAME.x-cluster-spec.secrets[]": "{key: k, secret: s}",
    "secrets.NAME": "{environment: KEY}",
    "configs.NAME": "{content: c}",
}
"""The context that the keys of each section require. For `bind` and `tmpfs`, it goes next to the section itself."""
NAMES = {
    "services.NAME": "web", "networks.NAME": "n", "volumes.NAME": "vol", "secrets.NAME": "theirs", "configs.NAME": "own",
    "services.NAME.ulimits.LIMIT": "nofile", "services.NAME.networks.NETWORK": "n", "services.NAME.depends_on.SERVICE": "other",
    "x-paths.PATH": ".",
}  # fmt: skip

SAME = "{source: %s, target: other, uid: 7, gid: 7, mode: 0400}"
VALUES: dict[str, str] = {
    "": """{
        services: {new: {image: x}}, networks: {n: {name: m}}, volumes: {vol: {name: other}},
        secrets: {theirs: {environment: OTHER}},
        configs: {own: {content: d}}, include: [more.yaml], x-paths: {.: volume}
    }""",
    "services.NAME": """{
        image: busybox, command: top, entrypoint: top, environment: {A: b}, working_dir: /w, user: u, group_add: [g], hostname: h,
        labels: {a: b}, read_only: true, init: true, tty: true, stdin_open: true, cap_add: [SYS_TIME], cap_drop: [ALL],
        security_opt: [no-new-privileges],
        sysctls: {net.a: 1}, ulimits: {nofile: 5}, stop_signal: SIGINT, stop_grace_period: 1m, healthcheck: {disable: true},
        logging: {driver: none}, deploy: {replicas: 3}, volumes: [/d], tmpfs: /t,
        secrets: [theirs], configs: [own], networks: [n],
        label_file: vars.env, cpu_quota: 5000, cpu_period: 5000,
        env_file: vars.env, extra_hosts: ['a:10.0.0.1'], platform: linux/arm64/v8, profiles: [debug], cpus: .5, mem_limit: 64m,
        memswap_limit: 64m, cpuset: 0-1,
        mem_reservation: 64m, pids_limit: 9, scale: 2, restart: no, shm_size: 64m, ports: ['80:80'], network_mode: host,
        dns: 192.0.2.53, dns_search: [a.example], dns_opt: ['timeout:1'], pid: host, oom_score_adj: 9,
        devices: [/dev/fuse], privileged: true, ipc: host, uts: host, userns_mode: host, cgroup: host, runtime: runsc, gpus: all,
        extends: other, build: ., depends_on: [other], links: [other], x-at-most-one: true, x-time-limit: 1m,
        volumes_from: [other], x-routes: ['a.example:80'], container_name: box, x-members: true
    }""",
    "services.NAME.x-routes[]": """{
        host: b.example, path: /api, port: 81, protocol: h2c, share: 10, auth: undeclared, allow: [10.0.0.0/8], tls: off,
        redirect: c.example, auth_scope: /a, allow_scope: [/b], strip_prefix: true, timeout: 10m, compress: true
    }""",
    "services.NAME.x-autoscale": "{replicas: 1..6, metrics: [cpu=80%]}",
    "services.NAME.x-members": "{ready: [c], verify: [d]}",
    "services.NAME.depends_on.SERVICE": "{condition: service_healthy, required: false, restart: true}",
    "services.NAME.x-schedule": """{
        times: '@hourly', time_zone: Europe/Berlin, overlap: allow, deadline: 1m, paused: true
    }""",
    "services.NAME.deploy": """{
        replicas: 2, labels: [a=b], placement: {constraints: [node.role==manager]}, resources: {limits: {pids: 9}}, mode: global,
        restart_policy: {condition: none}, update_config: {delay: 1s}, rollback_config: {delay: 1s}, endpoint_mode: dnsrr
    }""",
    "services.NAME.deploy.placement": """{
        constraints: [node.role==manager], preferences: [{spread: node.labels.a}], max_replicas_per_node: 1
    }""",
    "services.NAME.deploy.placement.preferences[]": "{spread: node.labels.a}",
    "services.NAME.deploy.resources": "{limits: {cpus: 1}, reservations: {cpus: 1}}",
    "services.NAME.deploy.resources.limits": "{cpus: 1, memory: 1g, pids: 9}",
    "services.NAME.deploy.resources.reservations": """{
        cpus: 1, memory: 1g, generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}],
        devices: [{capabilities: [gpu]}]
    }""",
    "services.NAME.deploy.resources.reservations.devices[]": "{capabilities: [tpu], count: 2, device_ids: [a], driver: amd}",
    GPU: "{discrete_resource_spec: {kind: gpu, value: 1}}",
    f"{GPU}.discrete_resource_spec": "{kind: fpga, value: 2}",
    "services.NAME.deploy.restart_policy": "{condition: none, delay: 1s, max_attempts: 2, window: 1m}",
    "services.NAME.deploy.update_config": """{
        parallelism: 2, delay: 1s, failure_action: rollback, monitor: 1s, max_failure_ratio: .5, order: start-first
    }""",
    "services.NAME.deploy.rollback_config": """{
        parallelism: 2, delay: 1s, failure_action: continue, monitor: 1s, max_failure_ratio: .5, order: start-first
    }""",
    "services.NAME.healthcheck": """{
        test: 'true', interval: 1s, timeout: 1s, retries: 1, start_period: 1s, start_interval: 1s, disable: true
    }""",
    "services.NAME.logging": "{driver: none, options: {a: b}}",
    "services.NAME.ulimits.LIMIT": "{soft: 2, hard: 3}",
    "services.NAME.devices[]": "{source: /dev/b, target: /dev/c, permissions: r}",
    "services.NAME.env_file[]": "{path: vars.env, required: false, format: other}",
    "services.NAME.ports[]": "{target: 81, published: 80, protocol: udp, name: web, mode: ingress, host_ip: 127.0.0.1}",
    "services.NAME.volumes[]": "{type: tmpfs, source: vol, target: /e, read_only: true, volume: {nocopy: true}, x-writers: one,}",
    "services.NAME.volumes[].bind": "{propagation: rshared, recursive: disabled, create_host_path: true}",
    "services.NAME.volumes[].volume": "{nocopy: true, labels: {a: b}, subpath: a/b}",
    "services.NAME.volumes[].tmpfs": "{size: 1m, mode: 01777}",
    "services.NAME.networks.NETWORK": "{aliases: [a]}",
    "services.NAME.secrets[]": SAME % "other",
    "services.NAME.configs[]": SAME % "other",
    "networks.NAME": """{
        external: true, labels: {a: b}, ipam: {config: [{subnet: 10.8.0.0/16}]}, name: m, driver: bridge, internal: true,
        attachable: true, enable_ipv6: true,
        driver_opts: {com.docker.network.driver.mtu: 1400}
    }""",
    "networks.NAME.ipam": "{config: [{subnet: 10.8.0.0/16}]}",
    "networks.NAME.ipam.config[]": "{subnet: 10.8.0.0/16}",
    "volumes.NAME": """{
        external: true, driver: nfs, driver_opts: {a: b}, labels: {a: b}, name: other, x-home: any, x-copies: {},
        x-backup: {to: far}, x-writers: one
    }""",
    "x-paths.PATH": "{type: files, name: other, path: /s, x-copies: {}, x-backup: {to: far}}",
    "volumes.NAME.x-copies": "{count: 2, every: 1h, on_loss: copy, max_age: 3h}",
    "volumes.NAME.x-backup": "{to: far, schedule: none, keep: all, verify: '@weekly'}",
    "volumes.NAME.x-cluster-spec": """{
        access_mode: {scope: multi}, accessibility_requirements: {requisite: [{segments: {zone: a}}]},
        capacity_range: {required_bytes: 1G}, secrets: [{key: k, secret: s}], availability: pause, group: g,
        handle: h, owner: 472
    }""",
    "volumes.NAME.x-cluster-spec.access_mode": "{scope: multi, sharing: all, mount_volume: {fs_type: xfs}}",
    "volumes.NAME.x-cluster-spec.access_mode.mount_volume": "{fs_type: xfs, mount_flags: [noatime]}",
    "volumes.NAME.x-cluster-spec.accessibility_requirements": "{requisite: [{segments: {zone: a}}]}",
    "volumes.NAME.x-cluster-spec.accessibility_requirements.requisite[]": "{segments: {zone: a}}",
    "volumes.NAME.x-cluster-spec.capacity_range": "{required_bytes: 1G, limit_bytes: 2G}",
    "volumes.NAME.x-cluster-spec.secrets[]": "{key: other, secret: other}",
    "secrets.NAME": """{
        external: true, file: key, environment: OTHER, labels: {a: b}, name: m, template_driver: golang, driver: vault
    }""",
    "configs.NAME": "{external: true, file: key, environment: KEY, content: d, labels: {a: b}, name: m, template_driver: golang}",
}
"""A non-default value for every supported key, by section."""

WITHOUT_EFFECT = {("", "version")}
REFUSES_OTHERS = {
    ("services.NAME", "memswap_limit"),
    ("services.NAME.x-routes[]", "auth"),
    ("services.NAME.x-routes[]", "redirect"),
    ("services.NAME.env_file[]", "format"),
    ("services.NAME.volumes[].volume", "subpath"),
    ("services.NAME.deploy.resources.reservations.devices[]", "capabilities"),
    ("services.NAME.secrets[]", "source"),
    ("services.NAME.configs[]", "source"),
    ("volumes.NAME.x-copies", "on_loss"),
    ("secrets.NAME", "file"),
    ("secrets.NAME", "driver"),
    ("configs.NAME", "file"),
    ("configs.NAME", "environment"),
}
"""Keys whose test value causes an error, which proves that the key is parsed.

The errors are an undeclared name, two sources for the same content, a swap limit without a memory limit, a subpath
of an anonymous volume, and a redirect with a port.
"""

KEYS = [(section, key) for section, keys in SECTIONS.items() for key in keys if f"{section}.{key}" not in SECTIONS]
"""All (section, key) pairs, except for keys that have a section of their own."""


def iter_matrix_blocks() -> Iterator[str]:
    """Yield each section's paragraph with the keys that need no note, and then the list of its other keys."""
    for name, section in SECTIONS.items():
        groups: dict[ComposeKey, list[str]] = {}
        for key, about in section.items():
            groups.setdefault(about, []).append(f"`{key}`")
        title = f"**`{name}`**" if name else "**Top level**"
        plain = groups.pop(ComposeKey(SupportLevel.WORKS), [])
        yield wrap(f"{title}: {', '.join(plain)}")
        if groups:
            ordered = sorted(groups, key=lambda about: list(SupportLevel).index(about.fate))
            yield "\n".join(format_item(groups[about], about) for about in ordered)


def format_item(keys: list[str], about: ComposeKey) -> str:
    level = "" if about.fate is SupportLevel.WORKS else f" (*{about.fate}*)"
    return wrap(f"- {', '.join(keys)}{level}: {about.workaround}", indent="  ")


def wrap(text: str, indent: str = "") -> str:
    return textwrap.fill(text, 120, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def tree(text: str) -> Any:
    return parse_documents(text, "")[0]


def build_document(section: str, key: str, value: Value) -> str:
    """Return a Compose file that has `key` in `section`, along with all the context that the key requires."""
    top = tree(AROUND[""])
    here, at = top, ""
    for part in section.split(".") if section else ():
        name = part.removesuffix("[]")
        at = f"{at}.{name}" if at else name
        name = NAMES.get(at, name)
        below = tree(AROUND.get(f"{at}[]" if part.endswith("[]") else at, "{}"))
        if at.endswith((".bind", ".tmpfs")) and "volumes" in at:
            here.update(below)
            below = {}
        if part.endswith("[]"):
            here[SourceText(name)] = [below]
            at += "[]"
        else:
            below = {**(here.get(SourceText(name)) or {}), **below}
            here[SourceText(name)] = below
        here = below
    if section == "services.NAME" and key == "network_mode":
        here.pop(SourceText("networks"), None)
    if section.startswith("volumes.NAME.x-cluster-spec"):
        top[SourceText("volumes")][SourceText("vol")][SourceText("driver")] = SourceText("disk")
    if "x-members" in (key, section.rpartition(".")[2]):
        (service,) = (it for name, it in top[SourceText("services")].items() if name != "other")
        service[SourceText("scale")] = tree("3")
    if value is not None:
        here[SourceText(key)] = value
    return to_yaml(top)


def parse_or_list_problems(text: str) -> Stack | list[str]:
    def read(path: str) -> bytes:
        if path not in FILES:
            raise FileNotFoundError(2, "No such file", path)
        return FILES[path]

    try:
        return read_stack("s", [ComposeFile("c", text, "/here")], {"KEY": "k", "OTHER": "o"}, read)
    except ComposeError as error:
        return error.problems


@pytest.mark.parametrize(("section", "key"), KEYS)
def test_each_key_behaves_as_documented(section: str, key: str) -> None:
    fate = SECTIONS[section][key].fate
    if fate in (SupportLevel.WORKS, SupportLevel.DIFFERS):
        value = tree(VALUES[section])[key] if (section, key) not in WITHOUT_EFFECT else tree("x")
    else:
        value = tree("x")
    without, with_it = (
        parse_or_list_problems(build_document(section, key, None)),
        parse_or_list_problems(build_document(section, key, value)),
    )
    if fate is SupportLevel.REFUSED:
        assert isinstance(with_it, list) and any(f"{key}: not supported: " in problem for problem in with_it)
        return
    if key == "x-time-limit":  # the test's service is not a job; `test_cron.py` covers a job
        assert isinstance(with_it, list) and "only jobs can have a time limit" in with_it[0]
        return
    if (section, key) in REFUSES_OTHERS:
        assert isinstance(with_it, list) and with_it != without
        return
    assert isinstance(with_it, Stack), with_it
    if fate is SupportLevel.IGNORED:
        assert isinstance(without, Stack)
        assert any(f"{key}: ignored: " in warning for warning in with_it.warnings)
        assert evolve(with_it, warnings=()) == evolve(without, warnings=())
    elif (section, key) not in WITHOUT_EFFECT:
        assert with_it != without


def test_documented_matrix_is_up_to_date(golden: Any) -> None:
    head = DOCUMENT.read_text().partition(MARK)[0]
    golden("../../docs/reference/compose.md", head + MARK + "".join(f"\n{block}\n" for block in iter_matrix_blocks()))


def test_every_route_key_is_explained() -> None:
    routes = DOCUMENT.read_text().partition("\n## Routes\n")[2].partition("\n#")[0]
    explained = " ".join(line.split("|")[1] for line in routes.splitlines() if line.startswith("|"))
    assert [key for key in SECTIONS["services.NAME.x-routes[]"] if f"`{key}`" not in explained] == []
