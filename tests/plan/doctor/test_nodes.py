"""Tests the per-node checks of `swarm doctor`."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN, USERSPACE_TUNNEL_PLUGIN
from swarm.model.ids import Instant, NodeId, NodeNumber
from swarm.model.node_offers import NOT_ROOT_REASON, add_plugin_status
from swarm.model.objects import Node, NodeStatus
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, Role
from swarm.plan.conditions.phrases import NODE_TEXT_CHARS_MAX
from swarm.plan.doctor.facts import Check, ExaminationFailure, Finding, NodeFacts, TimedNodeFacts
from swarm.plan.doctor.node_findings import (
    FINDINGS_PER_NODE_MAX,
    ExaminedNode,
    NodeBaseline,
    check_node,
    compute_median_clock_offset_s,
    find_newest_version,
    mark_locked_managers,
)
from swarm.plan.nodes.runtimes import format_unresponsive_runtime_note
from swarm.plan.published_ports.relay_targets import UNREACHABLE_REASON

NOW = Instant(1_800_000_000.0)
DAY = 86_400.0
NORM = NodeBaseline("1.0", NOW)
NODE = Node(NodeId("n1"), description=NodeDescription("w1"), status=NodeStatus(NodeState.READY))
FACTS = NodeFacts(
    received_at=Instant(NOW + 0.1),
    answered_at=Instant(NOW + 0.3),
    release="1.0",
    state="ready",
    certificate_from=Instant(NOW - 10 * DAY),
    certificate_until=Instant(NOW + 80 * DAY),
)
HEALTHY = ExaminedNode(NODE, "w1", TimedNodeFacts(FACTS, asked_at=NOW, had_at=Instant(NOW + 0.4)))


def node_with_facts(facts: NodeFacts, node: Node = NODE) -> ExaminedNode:
    return ExaminedNode(node, "w1", TimedNodeFacts(facts, asked_at=NOW, had_at=Instant(NOW + 0.4)))


def node_with_clock_skew(seconds: float) -> ExaminedNode:
    """Return a node whose clock is `seconds` ahead."""
    return node_with_facts(
        evolve(
            FACTS,
            received_at=Instant(FACTS.received_at + seconds),
            answered_at=Instant(FACTS.answered_at + seconds),
        )
    )


def diagnose_node(one: ExaminedNode, norm: NodeBaseline = NORM) -> list[Finding]:
    return [*check_node(one, norm)]


def test_healthy_node_has_no_findings() -> None:
    assert diagnose_node(HEALTHY) == []


def test_measurement_duration_is_not_counted_as_clock_skew() -> None:
    slow = TimedNodeFacts(evolve(FACTS, answered_at=Instant(NOW + 9.9)), asked_at=NOW, had_at=Instant(NOW + 10.0))
    assert abs(slow.ahead_s) < 1e-6
    assert abs(slow.error_s - 0.1) < 1e-6


def test_clock_skew_is_reported_with_its_margin_of_error() -> None:
    (finding,) = diagnose_node(node_with_clock_skew(90.0))
    assert (finding.check, finding.on) == (Check.CLOCK, "w1")
    assert "90.0 s ahead of the other nodes (margin of error: 0.1 s)" in finding.text
    assert "90.0 s behind" in diagnose_node(node_with_clock_skew(-90.0))[0].text
    assert diagnose_node(node_with_clock_skew(0.5)) == []


def test_clock_skew_within_round_trip_error_is_not_reported() -> None:
    late = TimedNodeFacts(
        evolve(FACTS, received_at=Instant(NOW + 4), answered_at=Instant(NOW + 4)), asked_at=NOW, had_at=Instant(NOW + 4)
    )
    assert late.ahead_s == late.error_s == 2.0
    assert diagnose_node(ExaminedNode(NODE, "w1", late)) == []


def test_skewed_leader_clock_is_not_blamed_on_other_nodes() -> None:
    nodes = [node_with_clock_skew(0.0), node_with_clock_skew(60.0), node_with_clock_skew(60.1)]
    norm = evolve(NORM, clock_s=compute_median_clock_offset_s(nodes))
    assert [len(diagnose_node(one, norm)) for one in nodes] == [1, 0, 0]
    assert compute_median_clock_offset_s(nodes[:2]) == 0.0, "of two clocks, the leader's counts"


def test_large_clock_skew_warns_that_valid_certificates_are_rejected() -> None:
    assert "rejects valid certificates" in diagnose_node(node_with_clock_skew(-2 * 3600.0))[0].text
    assert "rejects valid certificates" in diagnose_node(node_with_clock_skew(81 * DAY))[0].text
    assert "valid certificates" not in diagnose_node(node_with_clock_skew(-1800.0))[0].text


def test_overdue_certificate_renewal_is_reported_before_expiry() -> None:
    def since(begun_days: float) -> list[str]:
        begun = Instant(NOW - begun_days * DAY)
        facts = evolve(FACTS, certificate_from=begun, certificate_until=Instant(begun + 90 * DAY))
        return [finding.text for finding in diagnose_node(node_with_facts(facts))]

    assert since(70) == [], "it is renewed at any time between 50 and 80 % of its life"
    assert "should have been renewed" in since(75)[0]
    assert "has expired" in since(91)[0]


def test_renewal_check_scales_to_one_hour_certificates() -> None:
    """These certificates are backdated by as much as their lifetime."""
    for age_s, count in ((1800, 0), (3500, 1)):
        begun = Instant(NOW - age_s - 3600)
        facts = evolve(FACTS, certificate_from=begun, certificate_until=Instant(begun + 7200))
        assert len(diagnose_node(node_with_facts(facts))) == count


def test_node_reported_state_notes_and_version_become_findings() -> None:
    facts = evolve(FACTS, release="0.9", state="waiting for a leader", notes=("its disk is full",))
    assert [finding.check for finding in diagnose_node(node_with_facts(facts))] == [
        Check.STATE,
        Check.NOTE,
        Check.VERSION,
    ]


@pytest.mark.parametrize(
    ("older", "newer", "text"),
    [
        (("1.9", 8), ("1.10", 8), "runs swarm 1.9, but new runs 1.10:"),
        (("2.0rc1", 8), ("2.0", 8), "runs swarm 2.0rc1, but new runs 2.0:"),
        (("unknown", 8), ("1.0", 8), "runs swarm unknown, but new runs 1.0:"),
        (("1.0", 8), ("1.0", 9), "runs swarm 1.0 (protocol 8), but new runs 1.0 (protocol 9):"),
    ],
)
def test_older_nodes_are_told_to_upgrade_even_if_one_is_the_leader(
    older: tuple[str, int], newer: tuple[str, int], text: str
) -> None:
    old, new = (
        evolve(
            node_with_facts(evolve(FACTS, release=release), evolve(NODE, description=NodeDescription(version=version))),
            name=name,
        )
        for name, (release, version) in (("old", older), ("new", newer))
    )
    baseline = find_newest_version(NodeBaseline(older[0], NOW, protocol_version=older[1]), [new, old])
    assert diagnose_node(new, baseline) == []
    (finding,) = diagnose_node(old, baseline)
    assert (finding.check, finding.node) == (Check.VERSION, "old") and text in finding.text


@pytest.mark.parametrize("newest", ["1.0", "1.1"])
def test_daemon_that_was_not_restarted_after_an_upgrade_is_reported(newest: str) -> None:
    facts = evolve(FACTS, machine=evolve(FACTS.machine, installed_version="1.1"))
    (finding,) = diagnose_node(node_with_facts(facts), evolve(NORM, release=newest))
    assert finding.text == "this node's daemon runs swarm 1.0, but 1.1 is installed: restart the daemon"
    assert diagnose_node(node_with_facts(evolve(facts, release="1.1")), evolve(NORM, release="1.1")) == []


def test_problems_known_to_managers_are_reported_for_unreachable_node() -> None:
    refused_ports = (("80/tcp", "nginx has it"), ("61000/tcp", UNREACHABLE_REASON))  # routes have their own check
    description = NodeDescription("w1", silent=("docker",), refused_ports=refused_ports)
    one = ExaminedNode(evolve(NODE, description=description), "w1", ExaminationFailure("it is down"))
    assert [(finding.check, finding.remedy) for finding in diagnose_node(one)] == [
        (Check.RUNTIME, "systemctl restart docker"),
        (Check.PUBLISHED_PORT, "ss -lntup 'sport = :80'"),
        (Check.STATE, "swarm status || systemctl start swarm || swarm up --detach"),
    ]


def test_node_without_routing_mesh_is_reported_with_the_reason() -> None:
    """A consequence of how the node was set up is not a fault, and missing programs are reported only once."""
    number = NodeNumber(1)
    for why, is_fault in (("nftables refuses the rules", True), (NOT_ROOT_REASON, False)):
        described = add_plugin_status(NodeDescription("w1"), MESH_PLUGIN, why)
        (finding,) = diagnose_node(node_with_facts(FACTS, evolve(NODE, number=number, description=described)))
        assert why in finding.text and finding.is_suggestion is not is_fault
        assert not diagnose_node(node_with_facts(FACTS, evolve(NODE, description=described))), "the cluster has neither"
    described = add_plugin_status(NodeDescription("w1", executors=("docker",)), MESH_PLUGIN, "nft is not installed")
    facts = evolve(FACTS, machine=evolve(FACTS.machine, missing=("nft",)))
    (finding,) = diagnose_node(node_with_facts(facts, evolve(NODE, number=number, description=described)))
    assert finding.check == Check.PROGRAM


def test_findings_per_node_are_limited_in_count_and_length() -> None:
    talkative = node_with_facts(evolve(FACTS, notes=("x" * 100_000,) * 1000))
    assert sum(len(finding.text) for finding in diagnose_node(talkative)) <= FINDINGS_PER_NODE_MAX * NODE_TEXT_CHARS_MAX


def test_slow_encryption_backend_is_only_a_suggestion() -> None:
    description = NodeDescription("w1", plugins=(USERSPACE_TUNNEL_PLUGIN,))
    (finding,) = diagnose_node(node_with_facts(FACTS, evolve(NODE, number=NodeNumber(1), description=description)))
    assert finding.is_suggestion


def test_stopped_engine_is_reported_once() -> None:
    """Both the managers' description of the node and the node's own note mention the stopped engine."""
    node = evolve(NODE, description=NodeDescription("w1", silent=("docker",)))
    facts = evolve(FACTS, notes=(format_unresponsive_runtime_note("docker", "connection refused"), "its disk is full"))
    assert [finding.check for finding in diagnose_node(node_with_facts(facts, node))] == [Check.RUNTIME, Check.NOTE]


def test_stalled_engine_is_reported_once_without_advice_to_restart_it() -> None:
    node = evolve(NODE, description=NodeDescription("w1", executors=("docker",), stalled=("docker",)))
    facts = evolve(FACTS, notes=(format_unresponsive_runtime_note("docker", "no response within 15 s"),))
    (finding,) = diagnose_node(node_with_facts(facts, node))
    assert finding.check is Check.RUNTIME and "restart" not in finding.remedy


def test_stopped_engine_is_a_suggestion_when_no_service_runs_containers() -> None:
    one = node_with_facts(FACTS, evolve(NODE, description=NodeDescription("w1", silent=("docker", "wasm"))))
    assert [finding.is_suggestion for finding in diagnose_node(one)] == [False, False]
    assert [finding.is_suggestion for finding in diagnose_node(evolve(one, needs_engine=False))] == [True, False]


def test_host_without_docker_engine_has_no_findings() -> None:
    """Regression test: on a new process-only cluster, the doctor advised restarting a Docker Engine that was never
    installed.
    """
    node = evolve(NODE, description=NodeDescription("w1", silent=("docker",)))
    machine = evolve(FACTS.machine, has_engine=False)
    facts = evolve(
        FACTS, notes=(format_unresponsive_runtime_note("docker", "there is no such socket"),), machine=machine
    )
    assert diagnose_node(node_with_facts(facts, node)) == []


def test_down_manager_in_locked_cluster_suggests_unlock() -> None:
    down = evolve(NODE, role=Role.MANAGER, status=NodeStatus(NodeState.DOWN))
    one = ExaminedNode(down, "m1", ExaminationFailure("it is down"))
    assert "unlock" not in diagnose_node(one)[0].remedy
    assert "swarm unlock" in diagnose_node(one, evolve(NORM, is_locked=True))[0].remedy


def test_node_too_old_to_examine_is_reported() -> None:
    (finding,) = diagnose_node(ExaminedNode(NODE, "w1", ExaminationFailure("", "upgrade", is_old=True)))
    assert (finding.check, finding.remedy) == (Check.VERSION, "upgrade")
    assert "too old to be examined" in finding.text


def test_remedy_for_manager_known_to_be_locked_is_only_unlock() -> None:
    def manager(id: str, answer: TimedNodeFacts | ExaminationFailure, role: Role = Role.MANAGER) -> ExaminedNode:
        return ExaminedNode(Node(NodeId(id), role=role, status=NodeStatus(NodeState.DOWN)), id, answer)

    says = TimedNodeFacts(evolve(FACTS, locked=(NodeId("m2"), NodeId("w1"), NodeId("m3"))), NOW, NOW)
    silent = ExaminationFailure("it is down")
    nodes = [manager("m1", says), manager("m2", silent), manager("w1", silent, Role.WORKER), manager("m3", says)]
    assert [one.waits_for_key for one in mark_locked_managers(nodes)] == [False, True, False, False]
    (finding,) = diagnose_node(mark_locked_managers(nodes)[1])
    assert (finding.check, finding.remedy, finding.on) == (Check.STATE, "swarm unlock", "m2")
    assert "this manager is locked" in finding.text


def test_locked_manager_reports_from_workers_are_ignored() -> None:
    says = TimedNodeFacts(evolve(FACTS, locked=(NodeId("m1"),)), NOW, NOW)
    silent = ExaminedNode(Node(NodeId("m1"), role=Role.MANAGER), "m1", ExaminationFailure("it is down"))
    assert not any(one.waits_for_key for one in mark_locked_managers([silent, ExaminedNode(NODE, "w1", says)]))
