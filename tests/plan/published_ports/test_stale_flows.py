"""Tests which connection tracking entries are flushed when the nftables content changes."""

from __future__ import annotations

from swarm.model.ids import NodeNumber, ServiceId
from swarm.model.states import PortProtocol
from swarm.plan.published_ports.elements import NftMapContent, build_port_elements
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.stale_flows import LOCAL_ADDRESSES, FlowTarget, find_stale_flow_targets

ME, OTHER = NodeNumber(1), NodeNumber(2)
SERVICE = ServiceId("s")
SAME = PortMapping(8125, 8125, PortProtocol.UDP)
WAYS = (PortMapping(8125, 53, PortProtocol.UDP), PortMapping(8125, 53))


def content(protocol: PortProtocol, *tasks: Backend) -> NftMapContent:
    return build_port_elements(ME, (protocol, 8125), tasks)


def task(id: str, node: NodeNumber, address: str = "") -> Backend:
    return Backend(id, SERVICE, node, address, WAYS)


def test_removed_task_flushes_udp_flows_but_keeps_established_tcp() -> None:
    own, far = task("a", ME, "172.17.0.2"), task("b", OTHER)
    unanswered = FlowTarget("172.17.0.2", is_unanswered=True, tcp_port=53)
    for protocol, targets in ((PortProtocol.UDP, {FlowTarget("172.17.0.2", 53)}), (PortProtocol.TCP, {unanswered})):
        assert find_stale_flow_targets(ME, content(protocol, own, far), content(protocol, far), frozenset()) == targets


def test_flows_to_another_node_are_flushed_when_its_last_task_is_removed() -> None:
    first, second = task("a", OTHER), task("b", OTHER)
    before, fewer, none = (content(PortProtocol.UDP, *tasks) for tasks in ((first, second), (second,), ()))
    assert not find_stale_flow_targets(ME, before, fewer, frozenset())
    assert find_stale_flow_targets(ME, fewer, none, frozenset()) == {FlowTarget("10.127.2.1", 8125)}


def test_all_flows_to_a_lost_node_are_flushed() -> None:
    tables = content(PortProtocol.TCP, task("a", OTHER))
    assert find_stale_flow_targets(ME, tables, tables, {OTHER}) == {FlowTarget("10.127.2.1")}


def test_udp_flows_that_predate_the_published_port_are_flushed() -> None:
    """These flows terminate at this host, where nothing is listening."""
    far, own, listening = task("a", OTHER), task("b", ME, "172.17.0.2"), Backend("c", SERVICE, ME, "", (SAME,))
    new = FlowTarget(LOCAL_ADDRESSES, 8125)
    for tasks in ((far,), (own,), (own, far)):
        opened = content(PortProtocol.UDP, *tasks)
        assert new in find_stale_flow_targets(ME, {}, opened, frozenset())
        assert not find_stale_flow_targets(ME, opened, opened, frozenset())
        assert new not in find_stale_flow_targets(ME, {}, content(PortProtocol.TCP, *tasks), frozenset())
    alone, both = content(PortProtocol.UDP, listening), content(PortProtocol.UDP, listening, far)
    assert new in find_stale_flow_targets(ME, alone, content(PortProtocol.UDP, far), frozenset()), "the task has moved"
    assert new not in find_stale_flow_targets(ME, alone, both, frozenset()), (
        "senders stay with the task that they reach"
    )
