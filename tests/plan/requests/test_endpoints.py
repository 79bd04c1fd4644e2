"""Tests the choice between a virtual address and DNS round robin for a service."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.addresses.subnets import compute_virtual_ips_max
from swarm.model.changes import Create, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.specs import ContainerSpec, NetworkAttachment, NodeDescription, ServiceSpec, TaskSpec
from swarm.model.states import EndpointMode, Role
from swarm.plan.requests.endpoints import resolve_endpoint_mode
from swarm.plan.requests.networks import build_network
from swarm.wire.messages.networks import CreateNetwork
from tests.plan.members import RAFT_MEMBER
from tests.plan.requests.world import NOW, World

WEB = ServiceSpec(
    "web", TaskSpec(ContainerSpec("nginx"), networks=(NetworkAttachment("backend"),)), endpoint_mode=EndpointMode.AUTO
)
WITH_VIP = evolve(WEB, endpoint_mode=EndpointMode.VIP)
WITH_DNSRR = evolve(WEB, endpoint_mode=EndpointMode.DNSRR)


@pytest.fixture
def world() -> World:
    world = World()
    network, _ = build_network(world.store, CreateNetwork("backend", "10.9.0.0/24"), NOW)
    world.apply((Create(network),))
    return world


def test_auto_becomes_vip_and_explicit_mode_is_kept(world: World) -> None:
    assert resolve_endpoint_mode(world.store, WEB) == (WITH_VIP, ())
    assert resolve_endpoint_mode(world.store, WITH_DNSRR) == (WITH_DNSRR, ())


def test_auto_becomes_dnsrr_with_an_older_manager(world: World) -> None:
    node = world.store.node(world.node("m1", role=Role.MANAGER, manager=RAFT_MEMBER))
    assert node is not None
    world.apply((Update(evolve(node, description=NodeDescription("m1", version=Feature.ENDPOINT_MODE - 1))),))
    assert resolve_endpoint_mode(world.store, WEB) == (WITH_DNSRR, ())


def test_full_network_falls_back_to_dnsrr_and_refuses_explicit_vip(world: World) -> None:
    (network,) = world.store.networks.all()
    for number in range(compute_virtual_ips_max(network)):
        world.service(evolve(WITH_VIP, name=f"other{number}"))
    spec, (warning,) = resolve_endpoint_mode(world.store, WEB)
    assert spec == WITH_DNSRR
    assert "backend" in warning
    with pytest.raises(SwarmError) as refused:
        world.service(WITH_VIP)
    assert refused.value.code is ErrorCode.PRECONDITION
