"""Tests that command-line flags, a Compose file and Docker's JSON produce the same service spec.

No task may be replaced when another client writes the service again, whichever syntax it uses.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from typing import Any, Final

import pytest
from attrs import frozen
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.actors.control.api import prepare_service_spec
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.stack import read_stack
from swarm.commands.services.spec import build_new_spec, build_updated_spec
from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec, render_service_spec
from swarm.docker_api.object_index import ObjectIndex
from swarm.model.changes import Create
from swarm.model.ids import FileNumber
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ClusterFile, Service
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import ServiceSpec
from swarm.model.states import FileKind
from swarm.plan.requests.networks import build_network
from swarm.plan.stacks.specs import merge_with_stored_spec
from swarm.wire.messages.networks import CreateNetwork
from tests.examples import examples
from tests.plan.requests.world import NOW, World

LABELS: Final = {STACK_LABEL: "s"}
TOP: Final = """
networks: {front: }
volumes: {v: }
secrets: {pw: {external: true}}
configs: {cf: {external: true}}
"""
S: Final = 1_000_000_000
"""Nanoseconds per second."""


@frozen
class SettingVariants:
    """One setting in all its equivalent forms, for each input format.

    The flags are those of `svc create`. `deploy.KEY` stands for a key under `deploy`.
    """

    flags: list[dict[str, Any]]
    compose: list[str]
    docker: list[dict[str, Any]]


def container(**fields: Any) -> dict[str, Any]:
    return {"TaskTemplate": {"ContainerSpec": fields}}


def task(**fields: Any) -> dict[str, Any]:
    return {"TaskTemplate": fields}


def make_file_reference(kind: str, target: str, **fields: Any) -> dict[str, Any]:
    name = {"Secret": "pw", "Config": "cf"}[kind]
    file = {"Name": target, "UID": "0", "GID": "0", "Mode": 0o444, **fields}
    return {"File": file, f"{kind}ID": name, f"{kind}Name": name}


def volume(**fields: Any) -> dict[str, Any]:
    options = {"VolumeOptions": {"Labels": LABELS, **fields}}
    return container(Mounts=[{"Type": "volume", "Source": "s_v", "Target": "/v", **options}])


ROWS: Final = {
    "nothing": SettingVariants(
        [{}, {"stop_grace_period": "10s"}, {"replicas": 1}, {"restart_window": "0ms"}, {"update_parallelism": 1}],
        ["", "stop_grace_period: 10s", "ports: []", "environment: ", "cap_add: []", "deploy.replicas: 1", "logging: {}",
         "deploy.update_config: {order: stop-first}"],
        [{}, container(StopGracePeriod=10 * S), container(Env=None, Mounts=[], DNSConfig={}, Hosts=[]), task(Resources={}),
         {"UpdateConfig": {"Parallelism": 1, "Monitor": 5 * S}}, {"EndpointSpec": {"Mode": "vip", "Ports": []}},
         task(RestartPolicy={"Condition": "any",
         "Delay": 5 * S, "MaxAttempts": 0}), task(Placement={"Platforms": None})],
    ),
    "image": SettingVariants(
        [{"image": "nginx"}, {"image": "nginx:latest"}, {"image": "docker.io/library/nginx"}],
        ["image: nginx", "image: docker.io/nginx:latest"],
        [container(Image="nginx:latest"), container(Image="docker.io/library/nginx:latest")],
    ),
    "program": SettingVariants(
        [{"entrypoint": 'sh -c "echo a"'}, {"entrypoint": "sh -c 'echo a'"}],
        ["entrypoint: [sh, -c, echo a]", "entrypoint: 'sh -c \"echo a\"'", "entrypoint: sh -c echo\\ a"],
        [container(Command=["sh", "-c", "echo a"])],
    ),
    "variables": SettingVariants(
        [{"env": ["B=2", "A=1"]}, {"env": ["A=1", "B=2"]}],
        ["environment: {A: 1, B: '2'}", "environment: [B=2, A=1]"],
        [container(Env=["A=1", "B=2"]), container(Env=["A=0", "B=2", "A=1"])],
    ),
    "capabilities": SettingVariants(
        [{"cap_add": ["NET_ADMIN", "sys_time"]}, {"cap_add": ["CAP_SYS_TIME", "CAP_NET_ADMIN"]}],
        ["cap_add: [NET_ADMIN, SYS_TIME]", "cap_add: [cap_sys_time, cap_net_admin]"],
        [container(CapabilityAdd=["CAP_NET_ADMIN", "CAP_SYS_TIME"])],
    ),
    "ulimits": SettingVariants(
        [{"ulimit": ["nofile=5", "core=-1"]}, {"ulimit": ["core=-1:-1", "nofile=5:5"]}],
        ["ulimits: {nofile: 5, core: -1}", "ulimits: {core: {soft: -1, hard: -1}, nofile: {soft: 5, hard: 5}}"],
        [container(Ulimits=[{"Name": "core", "Soft": -1, "Hard": -1}, {"Name": "nofile", "Soft": 5, "Hard": 5}])],
    ),
    "hosts": SettingVariants(
        [{"host": ["db:10.0.0.5", "six:::1"]}, {"host": ["six:0::1", "db:10.0.0.5"]}],
        ["extra_hosts: ['db:10.0.0.5', 'six=[::1]']", "extra_hosts: {six: '::1', db: 10.0.0.5}"],
        [container(Hosts=["10.0.0.5 db", "::1 six"]), container(Hosts=["::1 six", "10.0.0.5 db"])],
    ),
    "mode of a task": SettingVariants(
        [{"init": True, "tty": True, "read_only": True}],
        ["init: true, tty: yes, read_only: 'true'"],
        [container(Init=True, TTY=True, ReadOnly=True)],
    ),
    "signals": SettingVariants(
        [{"stop_signal": "SIGINT", "stop_grace_period": "1m30s"}, {"stop_signal": "2", "stop_grace_period": "90"}],
        ["stop_signal: INT, stop_grace_period: 1.5m", "stop_signal: SIGINT, stop_grace_period: 90s"],
        [container(StopSignal="SIGINT", StopGracePeriod=90 * S)],
    ),
    "health": SettingVariants(
        [{"health_cmd": "true", "health_interval": "1m", "health_retries": 3},
         {"health_cmd": "true", "health_interval": "60s", "health_retries": 3}],
        ["healthcheck: {test: 'true', interval: 60s, retries: 3}",
         "healthcheck: {test: [CMD-SHELL, 'true'], interval: 1m0s, retries: 3}"],
        [container(Healthcheck={"Test": ["CMD-SHELL", "true"], "Interval": 60 * S, "Retries": 3})],
    ),
    "binds": SettingVariants(
        [{"mount": ["type=bind,source=/a,target=/b"]}, {"mount": ["type=bind,src=/a/,dst=/b/"]}],
        ["volumes: ['/a:/b']", "volumes: [{type: bind, source: /a/, target: /b/}]", "volumes: ['/a:/b:rw']"],
        [container(Mounts=[{"Type": "bind", "Source": "/a", "Target": "/b"}]),
         container(Mounts=[{"Source": "/a", "Target": "/b/", "BindOptions": {"Propagation": "rprivate"}}])],
    ),
    "secrets": SettingVariants(
        [{"secret": ["pw"]}, {"secret": ["pw:pw"]}, {"secret": ["source=pw,target=/run/secrets/pw,mode=0444,uid=0"]}],
        ["secrets: [pw]", "secrets: [{source: pw}]",
         "secrets: [{source: pw, target: pw, uid: '0', gid: '0', mode: 0444}]"],
        [container(Secrets=[make_file_reference("Secret", "pw")]),
         container(Secrets=[make_file_reference("Secret", "/run/secrets/pw")])],
    ),
    "configs": SettingVariants(
        [{"config": ["cf:/cf"]}, {"config": ["cf"]}],
        ["configs: [cf]", "configs: [{source: cf, target: /cf}]", "configs: [{source: cf, mode: 292}]"],
        [container(Configs=[make_file_reference("Config", "/cf")]), container(Configs=[make_file_reference("Config", "cf")])],
    ),
    "resources": SettingVariants(
        [{"limit_cpu": "0.5", "limit_memory": "512m", "limit_pids": 9},
         {"limit_cpu": "0.50", "limit_memory": "0.5G", "limit_pids": 9}],
        ["cpus: 0.5, mem_limit: 512M, pids_limit: 9",
         "cpus: 0.5, deploy.resources: {limits: {cpus: '0.50', memory: 536870912, pids: 9}}",
         "deploy.resources: {limits: {cpus: '.5', memory: 512mb, pids: 9}}"],
        [task(Resources={"Limits": {"NanoCPUs": S // 2, "MemoryBytes": 1 << 29, "Pids": 9}, "Reservations": {}})],
    ),
    "placement": SettingVariants(
        [{"constraint": ["node.role==manager", "node.labels.a!=b"]},
         {"constraint": ["node.labels.a != b", "node.role == manager"]}],
        ["deploy.placement: {constraints: [node.role == manager, node.labels.a != b]}",
         "deploy.placement: {constraints: [node.labels.a!=b, node.role==manager], preferences: [{spread: node.id}]}"],
        [task(Placement={"Constraints": ["node.role == manager", "node.labels.a != b"]}),
         task(Placement={"Constraints": ["node.labels.a!=b", "node.role==manager"]})],
    ),
    "updates": SettingVariants(
        [{"update_delay": "90s", "update_max_failure_ratio": "0.10"},
         {"update_delay": "1m30s", "update_max_failure_ratio": ".1"}],
        ["deploy.update_config: {delay: 1m30s, max_failure_ratio: 0.1}",
         "deploy.update_config: {delay: 90s, max_failure_ratio: '0.10', parallelism: 1}"],
        [{"UpdateConfig": {"Parallelism": 1, "Delay": 90 * S, "MaxFailureRatio": 0.1}}],
    ),
    "ports": SettingVariants(
        [{"publish": ["8080:80", "8081:80", "53:53/udp"]},
         {"publish": ["53:53/UDP", "8081:80/tcp", "published=8080,target=80"]}],
        ["ports: ['8080:80', '8081:80', '53:53/udp']",
         "ports: [{target: 53, published: 53, protocol: udp}, '8081:80', '8080:80']",
         "ports: ['53:53/udp', {target: 80, published: '8081'}, '0.0.0.0:8080:80/tcp']"],
        [{"EndpointSpec": {"Ports": [
            {"Protocol": protocol, "TargetPort": target, "PublishedPort": published, "PublishMode": "ingress"}
            for protocol, target, published in order]}} for order in (
                (("tcp", 80, 8080), ("tcp", 80, 8081), ("udp", 53, 53)),
                (("udp", 53, 53), ("tcp", 80, 8081), ("tcp", 80, 8080)))],
    ),
    "logging": SettingVariants(
        [{"log_driver": "json-file", "log_opt": ["max-size=1m", "max-file=2"]},
         {"log_driver": "json-file", "log_opt": ["max-file=2", "max-size=1m"]}],
        ["logging: {driver: json-file, options: {max-size: 1m, max-file: 2}}",
         "logging: {driver: json-file, options: {max-file: '2', max-size: '1m'}}"],
        [task(LogDriver={"Name": "json-file", "Options": {"max-file": "2", "max-size": "1m"}})],
    ),
    "resolver": SettingVariants(
        [{"dns": ["1.1.1.1"], "dns_option": ["rotate", "timeout:2"]}],
        ["dns: 1.1.1.1, dns_opt: [timeout:2, rotate]", "dns: [1.1.1.1], dns_opt: [rotate, timeout:2]"],
        [container(DNSConfig={"Nameservers": ["1.1.1.1"], "Options": ["rotate", "timeout:2"], "Search": None})],
    ),
    "restarts": SettingVariants(
        [{"restart_condition": "on-failure", "restart_max_attempts": 3}],
        ["restart: on-failure:3", "deploy.restart_policy: {condition: on-failure, max_attempts: 3, delay: 5s}"],
        [task(RestartPolicy={"Condition": "on-failure", "MaxAttempts": 3})],
    ),
}  # fmt: skip
VOLUMES: Final = SettingVariants(
    [{"mount": ["source=s_v,target=/v,volume-label=com.docker.stack.namespace=s"]}],
    ["volumes: ['v:/v']", "volumes: [{type: volume, source: v, target: /v}]"],
    [volume(), volume(NoCopy=False, DriverConfig={"Name": "local"}), volume(DriverConfig={})],
)
# A Compose service that asks for restarts never completes, so it differs from one that says nothing.
ALWAYS_RESTARTED: Final = SettingVariants(
    [{}, {"restart_condition": "any"}],
    ["restart: always", "deploy.restart_policy: {condition: any, delay: 5s}"],
    [{}, task(RestartPolicy={"Condition": "any"})],
)
EXCLUSIVE: Final = ({"nothing", name} for name in ("ports", "updates", "restarts", "signals", "capabilities"))


# --- input formats -------------------------------------------------------------------------------------------------
def build_spec_from_flags(view: ObjectIndex, found: Iterable[dict[str, Any]], former: Service | None) -> ServiceSpec:
    """Build the spec as `svc create` does, or as `svc update` does with the same flags if `former` is given."""
    flags: dict[str, Any] = {}
    for each in found:
        flags |= each
    if former is not None:
        lists = {key for key, value in flags.items() if isinstance(value, list)} - {"cap_add"}
        return build_updated_spec(
            former.spec, {f"{key}_add" if key in lists else key: it for key, it in flags.items()}, ()
        )
    base = {"name": "s_web", "image": "nginx", "network": ["name=s_front,alias=web"]}
    labels = {key: [f"{STACK_LABEL}=s"] for key in ("label", "container_label")}
    return build_new_spec({**base, **labels, **flags}, ())


def build_spec_from_compose(view: ObjectIndex, found: Iterable[str], former: Service | None) -> ServiceSpec:
    """Build the spec as `stack deploy` does."""
    texts = [text for each in found for text in each.replace(", deploy.", "\0deploy.").split("\0") if text]
    own = [text for text in texts if not text.startswith("deploy.")]
    own += [] if any(text.startswith("image:") for text in own) else ["image: nginx"]
    inner = ", ".join(text.removeprefix("deploy.") for text in texts if text.startswith("deploy."))
    service = ", ".join([*own, "networks: [front]", f"deploy: {{{inner}}}"])
    (wanted,) = read_stack("s", [ComposeFile("c", f"services: {{web: {{{service}}}}}{TOP}", "/")], {}, no_file).services
    return wanted if former is None else merge_with_stored_spec(former.spec, wanted)


def no_file(path: str) -> bytes:
    raise FileNotFoundError(2, "No such file", path)


def build_spec_from_docker_json(
    view: ObjectIndex, found: Iterable[dict[str, Any]], former: Service | None
) -> ServiceSpec:
    """Build the spec as `docker stack deploy` and `swarm import docker` do."""
    networks = [{"Target": "s_front", "Aliases": ["web"]}]
    body = {
        "Name": "s_web",
        "Labels": LABELS,
        **task(Networks=networks, ContainerSpec={"Image": "nginx", "Labels": LABELS}),
    }
    return parse_service_spec(
        reduce(merge_json, found, body), BLANK_SERVICE_SPEC if former is None else former.spec, view
    )


def merge_json(one: dict[str, Any], other: dict[str, Any]) -> dict[str, Any]:
    """Merge two JSON objects recursively."""
    both = {
        key: merge_json(one[key], other[key])
        for key in one.keys() & other.keys()
        if isinstance(one[key], dict) and other[key]
    }
    return {**one, **other, **both}


WAYS: Final[dict[str, Any]] = {
    "flags": build_spec_from_flags,
    "compose": build_spec_from_compose,
    "docker": build_spec_from_docker_json,
}


@pytest.fixture(scope="module")
def world() -> World:
    """Return a cluster with the network, secret and config that `ROWS` refers to."""
    made = World()
    network, _ = build_network(made.store, CreateNetwork("s_front"), NOW)
    files = (
        ClusterFile(FileKind.SECRET, "pw", FileNumber(1), b"x"),
        ClusterFile(FileKind.CONFIG, "cf", FileNumber(1), b"x"),
    )
    made.apply((Create(network), *map(Create, files)))
    return made


def check(world: World, rows: list[SettingVariants], ways: tuple[str, str], data: st.DataObject) -> None:
    """Create the service from one input format, write it again from another, and assert that it is unchanged."""
    view = ObjectIndex(world.store)
    one, other = ([data.draw(st.sampled_from(getattr(row, way))) for row in rows] for way in ways)
    created, _ = prepare_service_spec(world.store, WAYS[ways[0]](view, one, None))
    former = Service("id", created)  # type: ignore[arg-type]
    again, _ = prepare_service_spec(world.store, WAYS[ways[1]](view, other, former), former)
    assert describe_spec_changes(created, again) == []
    assert again == created
    back = parse_service_spec(render_service_spec(created, view), created, view)
    assert back == created


@settings(max_examples=examples(300), deadline=None)
@given(data=st.data())
def test_rewriting_a_service_from_any_client_replaces_no_task(world: World, data: st.DataObject) -> None:
    names = data.draw(st.sets(st.sampled_from(sorted(ROWS.keys() - {"nothing", "program"})), max_size=6))
    ways = data.draw(st.tuples(*[st.sampled_from(sorted(WAYS))] * 2))
    check(world, [ROWS[name] for name in sorted(names)], ways, data)


@pytest.mark.parametrize("row", [*ROWS.values(), VOLUMES, ALWAYS_RESTARTED], ids=[*ROWS, "volumes", "always"])
@settings(max_examples=examples(40), deadline=None)
@given(data=st.data())
def test_all_forms_of_a_setting_produce_the_same_spec(world: World, row: SettingVariants, data: st.DataObject) -> None:
    check(world, [row], data.draw(st.tuples(*[st.sampled_from(sorted(WAYS))] * 2)), data)
