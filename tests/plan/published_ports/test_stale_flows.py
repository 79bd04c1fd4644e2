"""Whose flows are forgotten when the packet tables change."""

from __future__ import annotations

from swarm.model.ids import NodeNumber, ServiceId
from swarm.model.states import Protocol
from swarm.plan.published_ports.elements import Content, content_of_port
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.stale_flows import HERE, Target, forgotten_targets

ME, OTHER = NodeNumber(1), NodeNumber(2)
SERVICE = ServiceId("s")
SAME = PortMapping(8125, 8125, Protocol.UDP)
WAYS = (PortMapping(8125, 53, Protocol.UDP), PortMapping(8125, 53))


def content(protocol: Protocol, *tasks: Backend) -> Content:
    return content_of_port(ME, (protocol, 8125), tasks)


def task(id: str, node: NodeNumber, address: str = "") -> Backend:
    return Backend(id, SERVICE, node, address, WAYS)


def test_datagrams_leave_a_task_that_left_and_answered_connections_stay() -> None:
    own, far = task("a", ME, "172.17.0.2"), task("b", OTHER)
    unanswered = Target("172.17.0.2", is_unanswered=True)
    for protocol, targets in ((Protocol.UDP, {Target("172.17.0.2", 53)}), (Protocol.TCP, {unanswered})):
        assert forgotten_targets(ME, content(protocol, own, far), content(protocol, far), frozenset()) == targets


def test_another_node_is_left_with_its_last_task() -> None:
    first, second = task("a", OTHER), task("b", OTHER)
    before, fewer, none = (content(Protocol.UDP, *tasks) for tasks in ((first, second), (second,), ()))
    assert not forgotten_targets(ME, before, fewer, frozenset())
    assert forgotten_targets(ME, fewer, none, frozenset()) == {Target("10.127.2.1", 8125)}


def test_a_lost_node_takes_all_flows_to_it_along() -> None:
    tables = content(Protocol.TCP, task("a", OTHER))
    assert forgotten_targets(ME, tables, tables, {OTHER}) == {Target("10.127.2.1")}


def test_senders_who_were_there_before_the_port_are_heard() -> None:
    """Their flows end at this machine, where nobody listens."""
    far, own, listening = task("a", OTHER), task("b", ME, "172.17.0.2"), Backend("c", SERVICE, ME, "", (SAME,))
    new = Target(HERE, 8125)
    for tasks in ((far,), (own,), (own, far)):
        opened = content(Protocol.UDP, *tasks)
        assert new in forgotten_targets(ME, {}, opened, frozenset())
        assert not forgotten_targets(ME, opened, opened, frozenset())
        assert new not in forgotten_targets(ME, {}, content(Protocol.TCP, *tasks), frozenset())
    alone, both = content(Protocol.UDP, listening), content(Protocol.UDP, listening, far)
    assert new in forgotten_targets(ME, alone, content(Protocol.UDP, far), frozenset()), "the task has moved"
    assert new not in forgotten_targets(ME, alone, both, frozenset()), "senders stay with the task that they reach"
