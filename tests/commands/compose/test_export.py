"""Tests that a stack is unchanged after it is exported and parsed again."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.compose.export import build_compose_file, dump_compose_yaml, list_omitted_settings
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.stack import Stack, read_stack
from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network
from swarm.model.specs import (
    ContainerSpec,
    Dependency,
    Global,
    GlobalJob,
    Isolation,
    LogDriver,
    Mount,
    NetworkAttachment,
    Placement,
    Platform,
    ProcessSpec,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import EndpointMode, NetworkMode
from tests.commands.compose.test_syntax_variants import stack_of
from tests.docker_api.fields.test_service import FULL, NAMES

OWN = {STACK_LABEL: "shop"}


def round_trip(*services: ServiceSpec, networks: tuple[Network, ...] = ()) -> Stack:
    text = dump_compose_yaml(build_compose_file("shop", services, networks))
    return read_stack("shop", [ComposeFile("c", text, "/here")], {}, lambda path: b"")


def make_full_spec() -> ServiceSpec:
    """Return a spec that sets every API field that Compose files also support."""
    spec = parse_service_spec(FULL, BLANK_SERVICE_SPEC, NAMES)
    runtime = spec.task.runtime
    assert isinstance(runtime, ContainerSpec)
    mounts = tuple([evolve(mount, options=(), labels={**mount.labels}) for mount in runtime.mounts])
    runtime = evolve(runtime, labels={**runtime.labels, **OWN}, mounts=mounts, env=("A=$1", "B=022"))
    uses = (NetworkAttachment("shop_back", ("web", "www")),)
    placement = evolve(spec.task.placement, platforms=())
    files = tuple([evolve(use, target=use.target.replace("/c", "/cf")) for use in spec.task.files])
    task = evolve(spec.task, files=files, runtime=runtime, networks=uses, placement=placement, force_update=0)
    return evolve(spec, name="shop_web", labels={**spec.labels, **OWN}, task=task)


def test_every_field_survives_round_trip() -> None:
    found = round_trip(make_full_spec(), networks=(Network("shop_back", 1, "10.64.0.0/16", OWN),))
    (spec,) = found.services
    volumes = [evolve(mount, labels={}) for mount in spec.task.runtime.mounts]  # type: ignore[union-attr]
    wanted = [evolve(mount, labels={}) for mount in make_full_spec().task.runtime.mounts]  # type: ignore[union-attr]
    assert volumes == wanted
    task = evolve(spec.task, runtime=evolve(spec.task.runtime, mounts=make_full_spec().task.runtime.mounts))  # type: ignore[union-attr]
    runtime = make_full_spec().task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.hosts == ("1.2.3.4 db db1",)
    written = evolve(make_full_spec().task, runtime=evolve(runtime, hosts=("db:1.2.3.4", "db1:1.2.3.4")))
    assert evolve(spec, task=task) == evolve(make_full_spec(), task=written)
    assert [network.name for network in found.networks] == ["shop_back"]
    assert {(need.kind, need.name) for need in found.needs} == {("secret", "pw"), ("config", "cf")}


@pytest.mark.parametrize("mode", [Global(), GlobalJob(), ReplicatedJob(3, 3)])
def test_each_mode_survives_round_trip(mode: ServiceMode) -> None:
    container = ContainerSpec(
        "nginx", labels=OWN, network=NetworkMode.HOST, mounts=(Mount("/d", "data", options=("anywhere",)),)
    )
    task = TaskSpec(container, log_driver=LogDriver("none"))
    spec = ServiceSpec("shop_a", task, mode, OWN, endpoint_mode=EndpointMode.DNSRR)
    (found,) = round_trip(spec).services
    assert (found.mode, found.task.log_driver) == (mode, task.log_driver)
    assert found.task.runtime.network is NetworkMode.HOST  # type: ignore[union-attr]
    assert found.task.runtime.mounts[0].options == ("anywhere",)  # type: ignore[union-attr]


def test_export_marks_foreign_network_external_and_rejects_process_service() -> None:
    task = TaskSpec(ContainerSpec("nginx"), networks=(NetworkAttachment("front"),))
    tree = build_compose_file("shop", [ServiceSpec("shop_a", task)], [Network("front", 1, "10.64.0.0/16")])
    assert tree["networks"] == {"front": {"external": True, "name": "front"}}
    with pytest.raises(ValueError, match="service p does not run a container"):
        build_compose_file("shop", [ServiceSpec("p", TaskSpec(ProcessSpec(("true",))))], [])


@pytest.mark.parametrize(
    "keys",
    [
        "mem_limit: 1g",
        "mem_limit: 1g, memswap_limit: 1g",
        "mem_limit: 1g, memswap_limit: 3g",
        "mem_limit: 1g, memswap_limit: -1",
        "network_mode: none",
        "network_mode: 'service:db'",
        "network_mode: 'container:vpn'",
    ],
)
def test_export_leaves_the_task_spec_unchanged(keys: str) -> None:
    services = stack_of(f"services: {{web: {{image: nginx, {keys}}}, db: {{image: redis}}}}").services
    assert round_trip(*services).services[0].task == services[0].task
    assert list_omitted_settings("shop", services[0]) == []


def test_network_options_survive_round_trip() -> None:
    network = Network(
        "shop_back", 1, "10.64.0.0/16", OWN, mtu=1400, is_encrypted=True, is_attachable=True, subnet_ipv6="fd12::/64"
    )
    (found,) = round_trip(make_full_spec(), networks=(network,)).networks
    assert (found.mtu, found.is_encrypted, found.is_attachable, found.has_ipv6) == (1400, True, True, True)


def test_settings_that_the_file_lacks_are_listed() -> None:
    container = ContainerSpec("nginx", registry_auth="x", isolation=Isolation(network_of="service:vpn"))
    task = TaskSpec(
        container, restart=RestartPolicy(is_delay_chosen=True), placement=Placement(platforms=(Platform("arm64"),))
    )
    spec = ServiceSpec(
        "shop_a", task, ReplicatedJob(1, 3), replace_after_s=9, after=(Dependency("db"), Dependency("shop_b"))
    )
    assert list_omitted_settings("shop", spec) == [
        "its platforms",
        "its registry credentials",
        "its delay for replacing tasks on unreachable nodes",
        "its constant restart delay",
        "its limit on concurrent tasks",
        "its use of the network of vpn",
        "its dependency on db",
    ]
