"""Tests the findings that a single manager reports when there is no leader."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.states import Role
from swarm.plan.doctor.facts import Check, MachineFacts, NodeFacts, TimedNodeFacts
from swarm.plan.doctor.leaderless import UnreachableManager, diagnose_without_leader
from swarm.plan.doctor.node_findings import ExaminedNode, NodeBaseline

NOW = Instant(1_800_000_000.0)
LATER = Instant(NOW + 86_400.0)
FACTS = NodeFacts(NOW, NOW, "1.0", "waiting for a leader", certificate_from=NOW, certificate_until=LATER)
ME = ExaminedNode(Node(NodeId("a"), role=Role.MANAGER), "m1", TimedNodeFacts(FACTS, NOW, NOW))
NORM = NodeBaseline("1.0", NOW)


def test_unreachable_managers_are_reported_with_a_start_command() -> None:
    lost = [UnreachableManager("m2", "connection refused"), UnreachableManager("m3", "no answer")]
    cause, *found = diagnose_without_leader(ME, lost, 3, NORM)
    assert [one.cause for one in found] == [cause.key] * 2
    assert [(step.on, "--force-new-cluster" in step.command) for step in cause.steps] == [
        ("", False),
        ("m2", False),
        ("m3", False),
        ("m1", True),
    ]
    assert cause.steps[0].text.startswith("Do not reboot")
    assert [(one.check, one.on, one.remedy) for one in found] == [
        (Check.MANAGERS, "m2", "swarm status || systemctl start swarm || swarm up --detach"),
        (Check.MANAGERS, "m3", "swarm status || systemctl start swarm || swarm up --detach"),
    ]
    assert "until 2 of 3 managers are reachable" in found[0].text and "connection refused" in found[0].text
    locked = diagnose_without_leader(ME, lost, 3, evolve(NORM, is_locked=True))
    assert all("swarm unlock" in one.remedy for one in locked)
    (known,) = diagnose_without_leader(
        ME, [UnreachableManager("m2", "connection refused", waits_for_key=True)], 2, NORM
    )
    assert known.remedy == "swarm unlock" and "this manager is locked" in known.text


def test_ongoing_election_is_not_blamed_on_any_manager() -> None:
    (finding,) = diagnose_without_leader(ME, [], 3, NORM)
    assert (finding.check, finding.node) == (Check.MANAGERS, "")


def test_full_local_disk_is_reported_when_there_is_no_leader() -> None:
    full = evolve(FACTS, machine=MachineFacts(disk_problem="No space left on device"))
    found = diagnose_without_leader(evolve(ME, answer=TimedNodeFacts(full, NOW, NOW)), [], 1, NORM)
    assert [one.check for one in found] == [Check.MANAGERS, Check.DISK_ROOM]


@pytest.mark.parametrize(("lost_count", "is_forced"), [(2, False), (3, True)])
def test_cluster_is_not_forced_if_unlocking_restores_the_quorum(lost_count: int, is_forced: bool) -> None:
    others = [UnreachableManager(f"m{it + 2}", "refused", waits_for_key=it >= lost_count) for it in range(4)]
    cause, *_ = diagnose_without_leader(ME, others, 5, evolve(NORM, is_locked=True))
    commands = [(step.on, step.command) for step in cause.steps if step.command]
    assert commands[0] == (f"m{lost_count + 2}", "swarm unlock")
    assert any("--force-new-cluster" in command for _, command in commands) == is_forced
