"""Tests the client-side probes of `swarm doctor` and the findings derived from them."""

from __future__ import annotations

from collections import Counter
from itertools import chain

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Node, Task, TaskStatus
from swarm.model.states import TaskState
from swarm.plan.doctor.facts import Check, ExaminationFailure, ProbeEndpoint, ServiceDnsName, ServiceFacts
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.doctor.service_findings import (
    CONNECTIONS_PER_PORT,
    PROBED_PORTS_MAX,
    REJECTED_TASK_AGE_MAX_S,
    IngressNode,
    ProbedPort,
    RejectedTask,
    ServiceProbes,
    check_rejected_tasks,
    check_services,
    find_rejected_tasks,
    plan_port_probes,
    plan_transfer_probes,
    sample_by_seed,
)

WEB = ProbedPort("web", 8080, 80)
ALL = [ExaminedNode(Node(NodeId(id)), id.upper(), ExaminationFailure("")) for id in "abc"]


@given(st.lists(st.integers(0, 3), max_size=12), st.sets(st.integers(1, 9), max_size=3))
def test_each_port_is_probed_on_each_node_from_another_host_if_possible(machines: list[int], ports: set[int]) -> None:
    entries = [IngressNode(NodeId(f"n{at}"), f"10.0.0.{machine}") for at, machine in enumerate(machines)]
    hosts = {entry.node_id: entry.host for entry in entries}
    tried = plan_port_probes(entries, sorted(ports), entries)
    asked = Counter((door.entry, door.port) for each in tried.values() for door in each)
    assert asked == {(entry.node_id, port): CONNECTIONS_PER_PORT for entry in entries for port in ports}
    for asker, each in tried.items():
        for door in each:
            assert door.host == hosts[door.entry]
            assert hosts[asker] != door.host or (len(set(machines)) == 1 and asker == door.entry)


def test_different_seed_selects_different_sample() -> None:
    names = [str(number) for number in range(1_000)]
    one, other = sample_by_seed(names, "1", PROBED_PORTS_MAX), sample_by_seed(names, "2", PROBED_PORTS_MAX)
    assert (
        len(one) == PROBED_PORTS_MAX and set(one) != set(other) and one == sample_by_seed(names, "1", PROBED_PORTS_MAX)
    )


def make_probe_results(problems: dict[str, list[str]]) -> dict[NodeId, ServiceProbes]:
    """Return the probe results of node `a`. `problems` is keyed by the node that it connected through."""
    asked = [ProbeEndpoint(NodeId(entry), entry, WEB.published) for entry, each in problems.items() for _ in each]
    return {NodeId("a"): ServiceProbes(asked, (), (), ServiceFacts(doors=tuple(chain(*problems.values()))))}


@pytest.mark.parametrize(
    ("problems", "node", "says", "is_suggestion"),
    [
        ({"b": ["no answer"] * 4, "c": [""] * 4}, "B", "through this node: 8080 (no answer)", False),
        ({"b": ["connection refused"] * 4, "c": ["no answer"] * 4}, "", "is not listening on port 80", False),
        ({"b": ["no answer"] * 4, "c": ["no answer"] * 4}, "", "a firewall may be blocking", True),
        ({"b": ["", "no answer", "", ""], "c": [""] * 4}, "", "1 of 8 connections to port 8080 of web failed", False),
    ],
)
def test_port_failure_is_attributed_to_the_node_or_the_service(
    problems: dict[str, list[str]], node: str, says: str, is_suggestion: bool
) -> None:
    (finding,) = check_services(ALL, make_probe_results(problems), [WEB])
    assert (finding.check, finding.node, finding.is_suggestion) == (Check.PUBLISHED_PORT, node, is_suggestion)
    assert says in finding.text


def test_successful_probes_produce_no_findings() -> None:
    assert not [*check_services(ALL, make_probe_results({"b": [""] * 4, "c": [""] * 4}), [WEB])]


def test_dns_and_image_failures_are_attributed_to_the_probing_node() -> None:
    asked = (ServiceDnsName(1, "db"), ServiceDnsName(1, "web"))
    facts = ServiceFacts(names=("the resolver does not answer", ""), images=("no route to host",))
    found = [*check_services(ALL, {NodeId("b"): ServiceProbes((), asked, ("app; reboot",), facts)}, [])]
    assert [(one.check, one.node) for one in found] == [(Check.NAME, "B"), (Check.IMAGE, "B")]
    assert "reach db by name" in found[0].text and found[1].remedy == "docker pull 'app; reboot'"


def task(node: str, state: TaskState, at: float, error: str = "") -> Task:
    status = TaskStatus(state=state, at=Instant(at), error=error)
    return Task(
        TaskId(f"{node}{at}"),
        ServiceId("s"),
        RevisionNumber(1),
        node_id=NodeId(node),
        status=status,
        created_at=Instant(at),
    )


def test_node_that_rejects_its_newest_task_is_reported_with_the_reason() -> None:
    gone = "iptables: No chain/target/match by that name."
    tasks = [
        task("a", TaskState.RUNNING, 10.0),
        task("a", TaskState.REJECTED, 20.0, gone),
        task("a", TaskState.PENDING, 30.0),  # waits for its delay
        task("b", TaskState.REJECTED, 10.0, gone),
        task("b", TaskState.RUNNING, 20.0),
        task("c", TaskState.FAILED, 20.0, "exit code 1"),
    ]
    refused = find_rejected_tasks(reversed(tasks), "web", Instant(40.0))
    assert refused == {NodeId("a"): RejectedTask("web", gone)}
    assert not find_rejected_tasks(tasks, "web", Instant(20.0 + REJECTED_TASK_AGE_MAX_S))
    (finding,) = check_rejected_tasks(ALL, {node: [each] for node, each in refused.items()})
    assert (finding.node, finding.remedy) == ("A", "systemctl restart docker") and gone in finding.text
    (finding,) = check_rejected_tasks(ALL, {NodeId("b"): [RejectedTask("my web", "no such device")]})
    assert finding.remedy == "swarm svc why 'my web'"


def test_open_transfer_port_is_probed_from_another_host() -> None:
    a, b, c = (
        IngressNode(NodeId(id), host) for id, host in zip("abc", ("10.0.0.1", "10.0.0.1", "10.0.0.2"), strict=True)
    )
    ports = {a.node_id: 4243, b.node_id: 0, c.node_id: 5000}
    assert plan_transfer_probes([a, b, c], ports) == {
        "c": [ProbeEndpoint("a", a.host, 4243)],
        "a": [ProbeEndpoint("c", c.host, 5000)],
    }
    assert plan_transfer_probes([a, b], ports) == {}


def test_blocked_transfer_port_is_a_suggestion_for_its_node() -> None:
    published = [ProbeEndpoint(NodeId("b"), "b", WEB.published)]
    others = [ProbeEndpoint(NodeId(id), id, 4243) for id in "abc"]
    tried = ServiceProbes(published, (), (), ServiceFacts(("", "", "no answer", "no answer")), others)
    found = list(check_services(ALL, {NodeId("a"): tried}, [WEB]))
    assert [(one.check, one.on, one.peers, one.is_suggestion) for one in found] == [
        (Check.TRANSFER_PORT, name, ("A",), True) for name in "BC"
    ]
    assert found[0].text == "A cannot fetch images and volumes from this node: TCP port 4243: no answer"
