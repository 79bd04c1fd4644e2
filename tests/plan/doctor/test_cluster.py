"""Tests the cluster-wide checks of `swarm doctor`."""

from __future__ import annotations

import shlex

from attrs import evolve

from swarm.ca.certificates import KEY_RANDOM_BYTES, create_root_certificate, generate_key
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.objects import Cluster, JoinTokens, Node, NodeStatus, RootRotation
from swarm.model.specs import NodeSpec
from swarm.model.states import NodeState, Role
from swarm.plan.doctor.cluster import MANAGER_LAG_ENTRIES_MAX, MemberState, check_cluster
from swarm.plan.doctor.facts import Check, ExaminationFailure, Finding, MachineFacts, NodeFacts, TimedNodeFacts
from swarm.plan.doctor.node_findings import ExaminedNode

NOW = Instant(1_800_000_000.0)
CLUSTER = Cluster(ClusterId("c"))


def node(name: str, address: str = "", boot: str = "") -> ExaminedNode:
    """Return a ready node. It is a manager if its name starts with "m"."""
    role = Role.MANAGER if name.startswith("m") else Role.WORKER
    facts = NodeFacts(NOW, NOW, "1.0", "ready", machine=MachineFacts(boot_id=boot))
    answer = TimedNodeFacts(facts, NOW, NOW) if boot else ExaminationFailure("")
    status = NodeStatus(NodeState.READY, address=address)
    return ExaminedNode(
        Node(NodeId(f"id-{name}"), spec=NodeSpec(desired_role=role), role=role, status=status), name, answer
    )


def diagnose_cluster(*names: str, lost: tuple[str, ...] = (), cluster: Cluster = CLUSTER) -> list[Finding]:
    nodes = [node(name) for name in names]
    managers = [one.node.id for one in nodes if one.node.role is Role.MANAGER]
    members = [
        MemberState(id, is_reachable=id.removeprefix("id-") not in lost, is_leader=id == "id-m1") for id in managers
    ]
    return [*check_cluster(nodes, members, cluster, NOW)]


def test_typical_manager_counts_produce_no_findings() -> None:
    assert (
        diagnose_cluster("m1")
        == diagnose_cluster("m1", "w1")
        == diagnose_cluster("m1", "m2", "m3")
        == diagnose_cluster("m1", "m2", "m3", "m4", "m5", "w1")
        == []
    )


def test_even_manager_count_suggests_promotion_or_demotion() -> None:
    assert [finding.remedy for finding in diagnose_cluster("m1", "m2", "w1")] == ["swarm node promote w1"]
    assert [finding.remedy for finding in diagnose_cluster("m1", "m2")] == ["swarm node demote m2"]


def test_single_manager_with_many_workers_suggests_promotion() -> None:
    assert [finding.remedy for finding in diagnose_cluster("m1", "w1", "w2", "w3")] == ["swarm node promote w1 w2"]


def test_manager_count_findings_are_only_suggestions() -> None:
    assert all(
        finding.is_suggestion for finding in [*diagnose_cluster("m1", "m2"), *diagnose_cluster("m1", "w1", "w2")]
    )


def test_newly_promoted_learners_count_as_managers() -> None:
    """Promoted managers become voters one at a time, so the number of voters can be temporarily even."""
    nodes = [node("m1"), node("m2"), node("m3")]
    for voters in (1, 2):
        members = [MemberState(one.node.id, is_leader=at == 0, is_learner=at >= voters) for at, one in enumerate(nodes)]
        assert [*check_cluster(nodes, members, CLUSTER, NOW)] == []


def test_quorum_with_no_remaining_fault_tolerance_is_reported() -> None:
    (finding,) = diagnose_cluster("m1", "m2", "m3", "w1", lost=("m3",))
    assert "2 of 3 managers are reachable, and 2 are needed" in finding.text
    assert (
        (finding.on, finding.peers) == ("m3", ("m3",))
        and "start" in finding.remedy
        and "rm" not in finding.remedy.split()
    )
    assert diagnose_cluster("m1", "m2", "m3", "m4", "m5", lost=("m5",)) == []


def test_remedy_for_locked_manager_is_unlock_not_replacement() -> None:
    nodes = [node("m1"), node("m2"), evolve(node("m3"), waits_for_key=True)]
    members = [MemberState(one.node.id, is_reachable=one.name != "m3") for one in nodes]
    (finding,) = check_cluster(nodes, members, CLUSTER, NOW)
    assert (finding.on, finding.remedy) == ("m3", "swarm unlock") and "Unlock m3" in finding.text


def test_lagging_manager_is_reported() -> None:
    nodes = [node("m1"), node("m2"), node("m3")]
    members = [
        MemberState(one.node.id, behind=behind)
        for one, behind in zip(nodes, (0, 5, MANAGER_LAG_ENTRIES_MAX + 1), strict=True)
    ]
    (finding,) = check_cluster(nodes, members, CLUSTER, NOW)
    assert (finding.check, finding.node) == (Check.MANAGER_BEHIND, "m3")


def test_duplicate_address_is_reported_only_for_different_hosts() -> None:
    same = [node("w1", "10.0.0.1", boot="a"), node("w2", "10.0.0.1", boot="a"), node("w3", "10.0.0.2", boot="b")]
    assert [*check_cluster(same, (), CLUSTER, NOW)] == []
    (finding,) = check_cluster([*same, node("w4", "10.0.0.1", boot="c")], (), CLUSTER, NOW)
    assert finding.check == Check.ADDRESS
    assert "w1, w4 are different hosts with the same address 10.0.0.1" in finding.text


def test_root_rotation_finding_lists_pending_nodes() -> None:
    new = create_root_certificate(generate_key(bytes(range(KEY_RANDOM_BYTES))), bytes(range(1, 20)), NOW)
    rotation = RootRotation(new, b"", b"", JoinTokens("", ""), NOW, 60.0)
    (finding,) = diagnose_cluster("m1", "w1", cluster=evolve(CLUSTER, rotation=rotation))
    assert finding.check == Check.ROOT and finding.text.endswith("waiting for m1, w1")


def test_expiring_root_certificate_is_reported() -> None:
    root = create_root_certificate(generate_key(bytes(range(KEY_RANDOM_BYTES))), bytes(range(1, 20)), NOW)
    assert diagnose_cluster("m1", cluster=evolve(CLUSTER, root_certificate=root)) == []
    old = create_root_certificate(
        generate_key(bytes(range(KEY_RANDOM_BYTES))), bytes(range(1, 20)), NOW - 20 * 365 * 86400 + 86400 * 30
    )
    assert [finding.remedy for finding in diagnose_cluster("m1", cluster=evolve(CLUSTER, root_certificate=old))] == [
        "swarm ca rotate"
    ]


def test_node_name_cannot_inject_a_command_into_a_remedy() -> None:
    evil = "w; reboot"
    for finding in [
        *diagnose_cluster("m1", "m2", evil),
        *diagnose_cluster("m1", evil, f"{evil}2"),
        *diagnose_cluster("m1", f"m{evil}"),
    ]:
        assert "reboot" not in shlex.split(finding.remedy)


def test_a_failover_delay_that_an_upgrade_has_left_raised_is_reported() -> None:
    def list_remedies(delay_s: float, labels: dict[str, str]) -> list[str]:
        labeled = evolve(m1 := node("m1"), node=evolve(m1.node, spec=evolve(m1.node.spec, labels=labels)))
        cluster = evolve(CLUSTER, settings=evolve(CLUSTER.settings, replace_after_s=delay_s))
        return [it.remedy for it in check_cluster([labeled], [MemberState(m1.node.id)], cluster, NOW)]

    assert list_remedies(3600, {"swarm.replace-after": "default"}) == ["swarm cluster update --replace-after default"]
    assert list_remedies(30, {"swarm.replace-after": "default"}) == list_remedies(3600, {}) == []
