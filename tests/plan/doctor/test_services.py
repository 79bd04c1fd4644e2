"""What `swarm doctor` tries as a client would, and what it concludes."""

from __future__ import annotations

from collections import Counter
from itertools import chain

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Node, Task, TaskStatus
from swarm.model.states import TaskState
from swarm.plan.doctor.facts import Check, Door, NameOnNetwork, NoAnswer, ServiceFacts
from swarm.plan.doctor.node_findings import Examined
from swarm.plan.doctor.service_findings import (
    DOORS_MAX,
    REFUSED_S,
    TRIES,
    Entry,
    PublishedPort,
    RefusedTask,
    Tried,
    chosen,
    doors,
    refusal_findings,
    refused_tasks,
    service_findings,
    transfer_doors,
)

WEB = PublishedPort("web", 8080, 80)
ALL = [Examined(Node(NodeId(id)), id.upper(), NoAnswer("")) for id in "abc"]


@given(st.lists(st.integers(0, 3), max_size=12), st.sets(st.integers(1, 9), max_size=3))
def test_each_port_is_tried_through_each_node_from_another_machine_if_there_is_one(
    machines: list[int], ports: set[int]
) -> None:
    entries = [Entry(NodeId(f"n{at}"), f"10.0.0.{machine}") for at, machine in enumerate(machines)]
    hosts = {entry.node_id: entry.host for entry in entries}
    tried = doors(entries, sorted(ports), entries)
    asked = Counter((door.entry, door.port) for each in tried.values() for door in each)
    assert asked == {(entry.node_id, port): TRIES for entry in entries for port in ports}
    for asker, each in tried.items():
        for door in each:
            assert door.host == hosts[door.entry]
            assert hosts[asker] != door.host or (len(set(machines)) == 1 and asker == door.entry)


def test_another_seed_chooses_others() -> None:
    names = [str(number) for number in range(1_000)]
    one, other = chosen(names, "1", DOORS_MAX), chosen(names, "2", DOORS_MAX)
    assert len(one) == DOORS_MAX and set(one) != set(other) and one == chosen(names, "1", DOORS_MAX)


def tried(problems: dict[str, list[str]]) -> dict[NodeId, Tried]:
    """The answers of `a`, by the node through which it tried."""
    asked = [Door(NodeId(entry), entry, WEB.published) for entry, each in problems.items() for _ in each]
    return {NodeId("a"): Tried(asked, (), (), ServiceFacts(doors=tuple(chain(*problems.values()))))}


@pytest.mark.parametrize(
    ("problems", "node", "says", "is_suggestion"),
    [
        ({"b": ["no answer"] * 4, "c": [""] * 4}, "B", "through this node: 8080 (no answer)", False),
        ({"b": ["connection refused"] * 4, "c": ["no answer"] * 4}, "", "does not listen on port 80", False),
        ({"b": ["no answer"] * 4, "c": ["no answer"] * 4}, "", "a firewall may be meant", True),
        ({"b": ["", "no answer", "", ""], "c": [""] * 4}, "", "1 of 8 connections to port 8080 of web failed", False),
    ],
)
def test_who_gets_the_finding(problems: dict[str, list[str]], node: str, says: str, is_suggestion: bool) -> None:
    (finding,) = service_findings(ALL, tried(problems), [WEB])
    assert (finding.check, finding.node, finding.is_suggestion) == (Check.PUBLISHED_PORT, node, is_suggestion)
    assert says in finding.text


def test_what_works_is_no_finding() -> None:
    assert not [*service_findings(ALL, tried({"b": [""] * 4, "c": [""] * 4}), [WEB])]


def test_names_and_images_are_findings_of_the_node_that_asked() -> None:
    asked = (NameOnNetwork(1, "db"), NameOnNetwork(1, "web"))
    facts = ServiceFacts(names=("the resolver does not answer", ""), images=("no route to host",))
    found = [*service_findings(ALL, {NodeId("b"): Tried((), asked, ("app; reboot",), facts)}, [])]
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


def test_a_node_that_refuses_the_newest_task_is_named_with_the_reason() -> None:
    gone = "iptables: No chain/target/match by that name."
    tasks = [
        task("a", TaskState.RUNNING, 10.0),
        task("a", TaskState.REJECTED, 20.0, gone),
        task("a", TaskState.PENDING, 30.0),  # waits for its delay
        task("b", TaskState.REJECTED, 10.0, gone),
        task("b", TaskState.RUNNING, 20.0),
        task("c", TaskState.FAILED, 20.0, "exit code 1"),
    ]
    refused = refused_tasks(reversed(tasks), "web", Instant(40.0))
    assert refused == {NodeId("a"): RefusedTask("web", gone)}
    assert not refused_tasks(tasks, "web", Instant(20.0 + REFUSED_S))
    (finding,) = refusal_findings(ALL, {node: [each] for node, each in refused.items()})
    assert (finding.node, finding.remedy) == ("A", "systemctl restart docker") and gone in finding.text
    (finding,) = refusal_findings(ALL, {NodeId("b"): [RefusedTask("my web", "no such device")]})
    assert finding.remedy == "swarm svc why 'my web'"


def test_the_port_for_images_is_tried_from_another_machine_where_there_is_something_to_get() -> None:
    a, b, c = (Entry(NodeId(id), host) for id, host in zip("abc", ("10.0.0.1", "10.0.0.1", "10.0.0.2"), strict=True))
    ports = {a.node_id: 4243, b.node_id: 0, c.node_id: 5000}
    assert transfer_doors([a, b, c], ports) == {"c": [Door("a", a.host, 4243)], "a": [Door("c", c.host, 5000)]}
    assert transfer_doors([a, b], ports) == {}


def test_a_closed_port_for_images_is_a_suggestion_for_the_node_that_has_it() -> None:
    published = [Door(NodeId("b"), "b", WEB.published)]
    others = [Door(NodeId(id), id, 4243) for id in "abc"]
    tried = Tried(published, (), (), ServiceFacts(("", "", "no answer", "no answer")), others)
    found = list(service_findings(ALL, {NodeId("a"): tried}, [WEB]))
    assert [(one.check, one.on, one.peers, one.is_suggestion) for one in found] == [
        (Check.TRANSFER_PORT, name, ("A",), True) for name in "BC"
    ]
    assert found[0].text == "A cannot get images and volumes from this node: TCP port 4243: no answer"
