"""Tests how nodes agree on the MTU of a network."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.mtu import compute_mesh_mtu, compute_node_mtu, compute_shared_mtu, limit_mtu
from swarm.model.addresses.subnets import NodeNetwork

NETWORK = NodeNetwork("backend", 1, "10.64.0.0/16", "10.64.1.0/24", "10.64.1.1")


@given(st.lists(st.lists(st.integers(1280, 9000), min_size=1), min_size=1))
def test_shared_mtu_fits_every_device_in_any_order_of_nodes(devices: list[list[int]]) -> None:
    reports = [compute_node_mtu(own, 80) for own in devices]
    mtu = limit_mtu(NETWORK, compute_shared_mtu(reports))
    assert mtu + 150 == min(map(min, devices))
    assert compute_shared_mtu(reversed(reports)) == mtu


def test_nodes_do_not_agree_while_one_is_too_old_to_follow() -> None:
    assert compute_shared_mtu([1350, 0, 1300]) == 0


def test_mtu_respects_the_network_setting_and_the_minimum_of_its_ip_versions() -> None:
    assert limit_mtu(evolve(NETWORK, mtu=1200), 1350) == 1200
    assert limit_mtu(evolve(NETWORK, mtu=9000), 1350) == 1350
    assert limit_mtu(evolve(NETWORK, subnet_ipv6="fd00::/64"), 1130) == 1280
    assert limit_mtu(NETWORK, 1) == 576


def test_mesh_shrinks_only_between_ipv6_addresses() -> None:
    assert compute_mesh_mtu(["10.0.0.1"], [1130]) == 1370
    assert compute_mesh_mtu(["fd00::1"], [1350, 0, 1300]) == 1300
    assert compute_mesh_mtu(["fd00::1"], [8850]) == 1370
