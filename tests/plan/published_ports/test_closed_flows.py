"""Tests which containers count as draining, so that the tuples of their closed connections are quarantined."""

from __future__ import annotations

from swarm.plan.published_ports.closed_flows import DRAINING_MAX, DRAINING_S, DrainingContainers
from swarm.plan.published_ports.elements import NftMap, NftMapContent


def build_tasks(*addresses: str, protocol: str = "tcp") -> NftMapContent:
    return {(NftMap.TASKS, f"{protocol} . 8080 . {at:#x}"): f"{address} . 80" for at, address in enumerate(addresses)}


def build_draining(address: str) -> NftMapContent:
    return {(NftMap.DRAINING, f"8080 . {address}"): ""}


def test_container_is_draining_until_its_address_is_reused_or_the_time_is_up() -> None:
    draining, both = DrainingContainers(), build_tasks("172.17.0.2", "172.17.0.3")
    assert draining.update(both, build_tasks("172.17.0.3"), 0) == ({}, build_draining("172.17.0.2"))
    assert draining.update(build_tasks("172.17.0.3"), build_tasks("172.17.0.2"), 1) == (
        build_draining("172.17.0.2"),
        build_draining("172.17.0.3"),
    )
    assert draining.update({}, {}, DRAINING_S) == ({}, {})
    assert draining.update({}, {}, DRAINING_S + 1) == (build_draining("172.17.0.3"), {})


def test_processes_other_nodes_and_udp_ports_are_never_draining() -> None:
    content = {**build_tasks("10.127.1.1", "10.127.2.1"), **build_tasks("172.17.0.2", protocol="udp")}
    assert DrainingContainers().update(content, {}, 0) == ({}, {})


def test_oldest_element_is_dropped_at_the_limit() -> None:
    draining = DrainingContainers()
    draining.update(build_tasks("172.16.0.2"), {}, 0)
    many = build_tasks(*(f"172.17.{at // 256}.{at % 256}" for at in range(DRAINING_MAX)))
    deleted, added = draining.update(many, {}, 1)
    assert deleted == build_draining("172.16.0.2") and len(added) == DRAINING_MAX
