"""What is wrong with the cluster as a whole."""

from __future__ import annotations

import shlex

from attrs import evolve

from swarm.ca.certificates import KEY_RANDOM_BYTES, create_root, new_key
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.objects import Cluster, JoinTokens, Node, NodeStatus, RootRotation
from swarm.model.specs import NodeSpec
from swarm.model.states import NodeState, Role
from swarm.plan.doctor.cluster import BEHIND_MAX, MemberState, cluster_findings
from swarm.plan.doctor.facts import Answer, Check, Finding, MachineFacts, NoAnswer, NodeFacts
from swarm.plan.doctor.node_findings import Examined

NOW = Instant(1_800_000_000.0)
CLUSTER = Cluster(ClusterId("c"))


def node(name: str, address: str = "", boot: str = "") -> Examined:
    """A ready node; managers are called m1, m2, ..."""
    role = Role.MANAGER if name.startswith("m") else Role.WORKER
    facts = NodeFacts(NOW, NOW, "1.0", "ready", machine=MachineFacts(boot_id=boot))
    answer = Answer(facts, NOW, NOW) if boot else NoAnswer("")
    status = NodeStatus(NodeState.READY, address=address)
    return Examined(
        Node(NodeId(f"id-{name}"), spec=NodeSpec(desired_role=role), role=role, status=status), name, answer
    )


def of(*names: str, lost: tuple[str, ...] = (), cluster: Cluster = CLUSTER) -> list[Finding]:
    nodes = [node(name) for name in names]
    managers = [one.node.id for one in nodes if one.node.role is Role.MANAGER]
    members = [
        MemberState(id, is_reachable=id.removeprefix("id-") not in lost, is_leader=id == "id-m1") for id in managers
    ]
    return [*cluster_findings(nodes, members, cluster, NOW)]


def test_usual_numbers_of_managers_are_fine() -> None:
    assert of("m1") == of("m1", "w1") == of("m1", "m2", "m3") == of("m1", "m2", "m3", "m4", "m5", "w1") == []


def test_an_even_number_gets_one_more_or_one_less() -> None:
    assert [finding.remedy for finding in of("m1", "m2", "w1")] == ["swarm node promote w1"]
    assert [finding.remedy for finding in of("m1", "m2")] == ["swarm node demote m2"]


def test_one_manager_of_many_nodes_is_too_few() -> None:
    assert [finding.remedy for finding in of("m1", "w1", "w2", "w3")] == ["swarm node promote w1 w2"]


def test_the_number_of_managers_is_a_choice_and_no_problem() -> None:
    assert all(finding.is_suggestion for finding in [*of("m1", "m2"), *of("m1", "w1", "w2")])


def test_managers_that_were_just_promoted_count() -> None:
    """They become voters one after the other. Until then, an even number is on its way to an odd one."""
    nodes = [node("m1"), node("m2"), node("m3")]
    for voters in (1, 2):
        members = [MemberState(one.node.id, is_leader=at == 0, is_learner=at >= voters) for at, one in enumerate(nodes)]
        assert [*cluster_findings(nodes, members, CLUSTER, NOW)] == []


def test_the_last_loss_that_a_quorum_survives_is_found() -> None:
    (finding,) = of("m1", "m2", "m3", "w1", lost=("m3",))
    assert "2 of 3 managers answer, and 2 are needed" in finding.text
    assert finding.remedy == "swarm node rm --force m3\nswarm node promote w1"
    assert of("m1", "m2", "m3", "m4", "m5", lost=("m5",)) == []


def test_a_locked_manager_is_unlocked_and_not_replaced() -> None:
    nodes = [node("m1"), node("m2"), evolve(node("m3"), waits_for_key=True)]
    members = [MemberState(one.node.id, is_reachable=one.name != "m3") for one in nodes]
    (finding,) = cluster_findings(nodes, members, CLUSTER, NOW)
    assert (finding.on, finding.remedy) == ("m3", "swarm unlock") and "Unlock m3" in finding.text


def test_a_manager_far_behind_is_found() -> None:
    nodes = [node("m1"), node("m2"), node("m3")]
    members = [
        MemberState(one.node.id, behind=behind) for one, behind in zip(nodes, (0, 5, BEHIND_MAX + 1), strict=True)
    ]
    (finding,) = cluster_findings(nodes, members, CLUSTER, NOW)
    assert (finding.check, finding.node) == (Check.MANAGER_BEHIND, "m3")


def test_one_address_is_wrong_for_two_machines_and_right_for_two_nodes_of_one() -> None:
    same = [node("w1", "10.0.0.1", boot="a"), node("w2", "10.0.0.1", boot="a"), node("w3", "10.0.0.2", boot="b")]
    assert [*cluster_findings(same, (), CLUSTER, NOW)] == []
    (finding,) = cluster_findings([*same, node("w4", "10.0.0.1", boot="c")], (), CLUSTER, NOW)
    assert finding.check == Check.ADDRESS
    assert "w1, w4 are different machines with the address 10.0.0.1" in finding.text


def test_the_replacement_of_the_root_says_for_whom_it_waits() -> None:
    new = create_root(new_key(bytes(range(KEY_RANDOM_BYTES))), bytes(range(1, 20)), NOW)
    rotation = RootRotation(new, b"", b"", JoinTokens("", ""), NOW, 60.0)
    (finding,) = of("m1", "w1", cluster=evolve(CLUSTER, rotation=rotation))
    assert finding.check == Check.ROOT and finding.text.endswith("waits for m1, w1")


def test_a_root_that_ends_soon_is_found() -> None:
    root = create_root(new_key(bytes(range(KEY_RANDOM_BYTES))), bytes(range(1, 20)), NOW)
    assert of("m1", cluster=evolve(CLUSTER, root_certificate=root)) == []
    old = create_root(new_key(bytes(range(KEY_RANDOM_BYTES))), bytes(range(1, 20)), NOW - 20 * 365 * 86400 + 86400 * 30)
    assert [finding.remedy for finding in of("m1", cluster=evolve(CLUSTER, root_certificate=old))] == [
        "swarm ca rotate"
    ]


def test_a_node_cannot_slip_a_command_into_a_remedy() -> None:
    evil = "w; reboot"
    for finding in [*of("m1", "m2", evil), *of("m1", evil, f"{evil}2"), *of("m1", f"m{evil}")]:
        assert "reboot" not in shlex.split(finding.remedy)
