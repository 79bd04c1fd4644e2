"""What one manager finds out when there is no leader."""

from __future__ import annotations

from attrs import evolve

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.states import Role
from swarm.plan.doctor.facts import Answer, Check, MachineFacts, NodeFacts
from swarm.plan.doctor.leaderless import Lost, findings_alone
from swarm.plan.doctor.node_findings import Examined, Norm

NOW = Instant(1_800_000_000.0)
LATER = Instant(NOW + 86_400.0)
FACTS = NodeFacts(NOW, NOW, "1.0", "waiting for a leader", certificate_from=NOW, certificate_until=LATER)
ME = Examined(Node(NodeId("a"), role=Role.MANAGER), "m1", Answer(FACTS, NOW, NOW))
NORM = Norm("1.0", NOW)


def test_the_missing_managers_are_named_with_what_starts_them() -> None:
    lost = [Lost("m2", "connection refused"), Lost("m3", "no answer")]
    found = [*findings_alone(ME, lost, 3, NORM)]
    assert [(one.check, one.on, one.remedy) for one in found] == [
        (Check.MANAGERS, "m2", "swarm status || systemctl start swarm || swarm up --detach"),
        (Check.MANAGERS, "m3", "swarm status || systemctl start swarm || swarm up --detach"),
    ]
    assert "until 2 of 3 managers answer" in found[0].text and "connection refused" in found[0].text
    locked = findings_alone(ME, lost, 3, evolve(NORM, is_locked=True))
    assert all("swarm unlock" in one.remedy for one in locked)
    (known,) = findings_alone(ME, [Lost("m2", "connection refused", waits_for_key=True)], 2, NORM)
    assert known.remedy == "swarm unlock" and "this one is locked" in known.text


def test_an_election_is_no_fault_of_any_manager() -> None:
    (finding,) = findings_alone(ME, [], 3, NORM)
    assert (finding.check, finding.node) == (Check.MANAGERS, "")


def test_the_own_disk_may_be_why_there_is_no_leader() -> None:
    full = evolve(FACTS, machine=MachineFacts(disk_problem="No space left on device"))
    found = findings_alone(evolve(ME, answer=Answer(full, NOW, NOW)), [], 1, NORM)
    assert [one.check for one in found] == [Check.MANAGERS, Check.DISK_ROOM]
