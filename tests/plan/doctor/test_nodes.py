"""What is wrong with single nodes."""

from __future__ import annotations

from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN, SLOW_TUNNEL_PLUGIN
from swarm.model.ids import Instant, NodeId, NodeNumber
from swarm.model.objects import Node, NodeStatus
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, Role
from swarm.plan.doctor.facts import Answer, Check, Finding, NoAnswer, NodeFacts
from swarm.plan.doctor.node_findings import FINDINGS_MAX, Examined, Norm, node_findings, usual_clock_s, with_locked
from swarm.plan.doctor.phrases import TEXT_MAX
from swarm.plan.nodes.offers import NOT_ROOT, offering
from swarm.plan.nodes.runtimes import silence_note

NOW = Instant(1_800_000_000.0)
DAY = 86_400.0
NORM = Norm("1.0", NOW)
NODE = Node(NodeId("n1"), description=NodeDescription("w1"), status=NodeStatus(NodeState.READY))
FACTS = NodeFacts(
    received_at=Instant(NOW + 0.1),
    answered_at=Instant(NOW + 0.3),
    release="1.0",
    state="ready",
    certificate_from=Instant(NOW - 10 * DAY),
    certificate_until=Instant(NOW + 80 * DAY),
)
HEALTHY = Examined(NODE, "w1", Answer(FACTS, asked_at=NOW, had_at=Instant(NOW + 0.4)))


def told(facts: NodeFacts, node: Node = NODE) -> Examined:
    return Examined(node, "w1", Answer(facts, asked_at=NOW, had_at=Instant(NOW + 0.4)))


def ahead(seconds: float) -> Examined:
    """A node whose clock is wrong by this much."""
    return told(
        evolve(
            FACTS,
            received_at=Instant(FACTS.received_at + seconds),
            answered_at=Instant(FACTS.answered_at + seconds),
        )
    )


def found(one: Examined, norm: Norm = NORM) -> list[Finding]:
    return [*node_findings(one, norm)]


def test_nothing_is_wrong_with_a_healthy_node() -> None:
    assert found(HEALTHY) == []


def test_the_time_of_the_measurements_does_not_count_as_a_difference_of_clocks() -> None:
    slow = Answer(evolve(FACTS, answered_at=Instant(NOW + 9.9)), asked_at=NOW, had_at=Instant(NOW + 10.0))
    assert abs(slow.ahead_s) < 1e-6
    assert abs(slow.error_s - 0.1) < 1e-6


def test_a_wrong_clock_is_found_with_its_error() -> None:
    (finding,) = found(ahead(90.0))
    assert (finding.check, finding.on) == (Check.CLOCK, "w1")
    assert "90.0 s ahead of the others (within 0.1 s)" in finding.text
    assert "90.0 s behind" in found(ahead(-90.0))[0].text
    assert found(ahead(0.5)) == []


def test_a_clock_that_the_round_trip_could_explain_is_not_wrong() -> None:
    late = Answer(
        evolve(FACTS, received_at=Instant(NOW + 4), answered_at=Instant(NOW + 4)), asked_at=NOW, had_at=Instant(NOW + 4)
    )
    assert late.ahead_s == late.error_s == 2.0
    assert found(Examined(NODE, "w1", late)) == []


def test_when_the_leader_is_the_one_that_is_wrong_the_others_are_not_blamed() -> None:
    nodes = [ahead(0.0), ahead(60.0), ahead(60.1)]
    norm = evolve(NORM, clock_s=usual_clock_s(nodes))
    assert [len(found(one, norm)) for one in nodes] == [1, 0, 0]
    assert usual_clock_s(nodes[:2]) == 0.0, "of two clocks, the leader's counts"


def test_a_clock_beyond_the_backdating_of_certificates_refuses_them() -> None:
    assert "refuses valid certificates" in found(ahead(-2 * 3600.0))[0].text
    assert "refuses valid certificates" in found(ahead(81 * DAY))[0].text
    assert "refuses" not in found(ahead(-1800.0))[0].text


def test_a_certificate_that_was_not_renewed_in_time_is_found_before_it_ends() -> None:
    def since(begun_days: float) -> list[str]:
        begun = Instant(NOW - begun_days * DAY)
        facts = evolve(FACTS, certificate_from=begun, certificate_until=Instant(begun + 90 * DAY))
        return [finding.text for finding in found(told(facts))]

    assert since(70) == [], "it is renewed at any time between 50 and 80 % of its life"
    assert "should have been renewed" in since(75)[0]
    assert "has expired" in since(91)[0]


def test_certificates_of_an_hour_are_judged_by_their_own_life() -> None:
    """They are backdated by as long as they last."""
    for age_s, count in ((1800, 0), (3500, 1)):
        begun = Instant(NOW - age_s - 3600)
        facts = evolve(FACTS, certificate_from=begun, certificate_until=Instant(begun + 7200))
        assert len(found(told(facts))) == count


def test_what_a_node_says_itself_is_passed_on() -> None:
    facts = evolve(FACTS, release="0.9", state="waiting for a leader", notes=("its disk is full",))
    assert [finding.check for finding in found(told(facts))] == [Check.STATE, Check.NOTE, Check.VERSION]


def test_what_the_managers_know_is_found_without_an_answer() -> None:
    description = NodeDescription("w1", silent=("docker",), refused_ports=(("80/tcp", "nginx has it"),))
    one = Examined(evolve(NODE, description=description), "w1", NoAnswer("it is down"))
    assert [(finding.check, finding.remedy) for finding in found(one)] == [
        (Check.RUNTIME, "systemctl restart docker"),
        (Check.PUBLISHED_PORT, "ss -lntup 'sport = :80'"),
        (Check.STATE, "swarm status || systemctl start swarm || swarm up --detach"),
    ]


def test_a_node_that_takes_no_tasks_with_ports_or_networks_says_why() -> None:
    """What follows from the way in which somebody set it up is no fault, and missing programs are named once."""
    number = NodeNumber(1)
    for why, is_fault in (("nftables refuses the rules", True), (NOT_ROOT, False)):
        described = offering(NodeDescription("w1"), MESH_PLUGIN, why)
        (finding,) = found(told(FACTS, evolve(NODE, number=number, description=described)))
        assert why in finding.text and finding.is_suggestion is not is_fault
        assert not found(told(FACTS, evolve(NODE, description=described))), "the cluster has neither"
    described = offering(NodeDescription("w1", executors=("docker",)), MESH_PLUGIN, "nft is not installed")
    facts = evolve(FACTS, machine=evolve(FACTS.machine, missing=("nft",)))
    (finding,) = found(told(facts, evolve(NODE, number=number, description=described)))
    assert finding.check == Check.PROGRAM


def test_a_node_that_says_too_much_does_not_bury_the_others() -> None:
    talkative = told(evolve(FACTS, notes=("x" * 100_000,) * 1000))
    assert sum(len(finding.text) for finding in found(talkative)) <= FINDINGS_MAX * TEXT_MAX


def test_a_slow_way_to_encrypt_is_no_problem() -> None:
    description = NodeDescription("w1", plugins=(SLOW_TUNNEL_PLUGIN,))
    (finding,) = found(told(FACTS, evolve(NODE, number=NodeNumber(1), description=description)))
    assert finding.is_suggestion


def test_an_engine_that_is_off_makes_one_finding() -> None:
    """The managers know it, and the node has a note on it."""
    node = evolve(NODE, description=NodeDescription("w1", silent=("docker",)))
    facts = evolve(FACTS, notes=(silence_note("docker", "connection refused"), "its disk is full"))
    assert [finding.check for finding in found(told(facts, node))] == [Check.RUNTIME, Check.NOTE]


def test_an_engine_that_is_off_is_no_problem_while_no_service_runs_containers() -> None:
    one = told(FACTS, evolve(NODE, description=NodeDescription("w1", silent=("docker", "wasm"))))
    assert [finding.is_suggestion for finding in found(one)] == [False, False]
    assert [finding.is_suggestion for finding in found(evolve(one, needs_engine=False))] == [True, False]


def test_a_machine_without_an_engine_lacks_nothing() -> None:
    """The first look at a new cluster of plain processes told to restart a Docker Engine that was never installed."""
    node = evolve(NODE, description=NodeDescription("w1", silent=("docker",)))
    machine = evolve(FACTS.machine, has_engine=False)
    facts = evolve(FACTS, notes=(silence_note("docker", "there is no such socket"),), machine=machine)
    assert found(told(facts, node)) == []


def test_a_manager_that_is_down_may_wait_for_its_key() -> None:
    down = evolve(NODE, role=Role.MANAGER, status=NodeStatus(NodeState.DOWN))
    one = Examined(down, "m1", NoAnswer("it is down"))
    assert "unlock" not in found(one)[0].remedy
    assert "swarm unlock" in found(one, evolve(NORM, is_locked=True))[0].remedy


def test_a_node_of_an_older_version_is_named() -> None:
    (finding,) = found(Examined(NODE, "w1", NoAnswer("", "upgrade", is_old=True)))
    assert (finding.check, finding.remedy) == (Check.VERSION, "upgrade")
    assert "too old to be examined" in finding.text


def test_a_manager_that_said_it_is_locked_needs_only_its_key() -> None:
    def manager(id: str, answer: Answer | NoAnswer, role: Role = Role.MANAGER) -> Examined:
        return Examined(Node(NodeId(id), role=role, status=NodeStatus(NodeState.DOWN)), id, answer)

    says = Answer(evolve(FACTS, locked=(NodeId("m2"), NodeId("w1"), NodeId("m3"))), NOW, NOW)
    silent = NoAnswer("it is down")
    nodes = [manager("m1", says), manager("m2", silent), manager("w1", silent, Role.WORKER), manager("m3", says)]
    assert [one.waits_for_key for one in with_locked(nodes)] == [False, True, False, False]
    (finding,) = found(with_locked(nodes)[1])
    assert (finding.check, finding.remedy, finding.on) == (Check.STATE, "swarm unlock", "m2")
    assert "it is locked" in finding.text


def test_workers_cannot_say_that_managers_are_locked() -> None:
    says = Answer(evolve(FACTS, locked=(NodeId("m1"),)), NOW, NOW)
    silent = Examined(Node(NodeId("m1"), role=Role.MANAGER), "m1", NoAnswer("it is down"))
    assert not any(one.waits_for_key for one in with_locked([silent, Examined(NODE, "w1", says)]))
