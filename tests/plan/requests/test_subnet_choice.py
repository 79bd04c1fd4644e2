"""Tests that a new network's subnet avoids the hosts' routes, and that the advice fits the command that created it."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.labels import STACK_LABEL
from swarm.model.specs import NodeDescription
from swarm.runtime.errors import SwarmError
from tests.plan.requests.test_networks import NetworksWorld


def build_world(*routes: tuple[str, ...]) -> NetworksWorld:
    world = NetworksWorld()
    for index, own in enumerate(routes):
        world.node(f"w{index}", description=NodeDescription(routes=own))
    return world


@pytest.mark.parametrize(
    ("routes", "subnet"),
    [
        ((("10.64.8.0/24",), ("10.65.0.1/32",)), "10.66.0.0/16"),
        ((("10.64.0.0/10",),), "10.192.0.0/16"),
        ((("10.0.0.0/8",), ("10.64.8.0/24",)), "10.65.0.0/16"),
        ((("10.64.0.0/11", "10.96.0.0/11", "10.192.0.0/11", "10.224.0.0/11"),), "10.64.0.0/16"),
        ((("nonsense", "fd00::/8", "10.64.0.1/8"),), "10.64.0.0/16"),
    ],
)
def test_subnet_avoids_as_many_routes_as_it_can(routes: tuple[tuple[str, ...], ...], subnet: str) -> None:
    assert build_world(*routes).create()[0].subnet == subnet


@given(st.lists(st.tuples(st.integers(64, 70), st.integers(0, 255), st.integers(14, 32)), max_size=8))
def test_subnet_overlaps_no_route_while_the_pool_has_room(parts: list[tuple[int, int, int]]) -> None:
    routes = [IPv4Network((f"10.{second}.{third}.1", prefix), strict=False) for second, third, prefix in parts]
    subnet = IPv4Network(build_world(tuple(map(str, routes))).create()[0].subnet)
    assert not any(map(subnet.overlaps, routes))


@pytest.mark.parametrize("subnet", ["", "10.64.0.0/16"])
def test_advice_for_a_stack_names_the_compose_key(subnet: str) -> None:
    world = build_world()
    world.create("one", "10.64.0.0/10")
    world.create("two", "10.192.0.0/10")
    with pytest.raises(SwarmError) as error:
        world.create("shop_default", subnet, **{STACK_LABEL: "shop"})
    assert "ipam.config.subnet" in error.value.details["hint"] and "--subnet" not in error.value.details["hint"]
