"""Tests that a restarted daemon is admitted again, but a clone that uses the same state is not."""

from __future__ import annotations

from swarm.model.ids import NodeId
from swarm.plan.nodes.clones import CLONE_PROOF_HEARTBEATS, INCARNATIONS_PER_NODE_MAX, CloneDetector

A, B = NodeId("a"), NodeId("b")


def prove_clone(copies: CloneDetector, life: str) -> None:
    """Have a new incarnation connect while the one that holds the session keeps sending heartbeats."""
    copies.record_contender(A, life)
    for _ in range(CLONE_PROOF_HEARTBEATS):
        copies.record_heartbeat(A)


def test_clone_is_proven_by_two_heartbeats_but_not_by_one() -> None:
    copies = CloneDetector()
    assert not copies.record_contender(A, "second")
    copies.record_heartbeat(A)
    assert not copies.record_contender(A, "second") and not copies.is_clone(A, "second")
    copies.record_heartbeat(A)
    assert copies.record_contender(A, "second") and copies.is_clone(A, "second")
    assert not copies.is_clone(A, "first") and not copies.is_clone(B, "second")


def test_earlier_heartbeats_and_those_of_other_nodes_prove_no_clone() -> None:
    copies = CloneDetector()
    for node in (A, B, A, B):
        copies.record_heartbeat(node)
    assert not copies.record_contender(A, "second")
    for _ in range(CLONE_PROOF_HEARTBEATS):
        copies.record_heartbeat(B)
    assert not copies.record_contender(A, "second")


def test_own_heartbeats_do_not_mark_the_registered_incarnation_as_a_clone() -> None:
    copies = CloneDetector()
    copies.record_contender(A, "second")
    copies.record_registration(A, "second")
    for _ in range(CLONE_PROOF_HEARTBEATS):
        copies.record_heartbeat(A)
    assert not copies.is_clone(A, "second")


def test_any_incarnation_is_accepted_after_the_node_was_down() -> None:
    copies = CloneDetector()
    prove_clone(copies, "second")
    copies.forget(A)
    assert not copies.is_clone(A, "second") and not copies.record_contender(A, "second")


def test_clones_beyond_the_tracking_limit_are_not_treated_as_proven() -> None:
    copies = CloneDetector()
    for number in range(INCARNATIONS_PER_NODE_MAX):
        prove_clone(copies, str(number))
    prove_clone(copies, "one more")
    assert not copies.record_contender(A, "one more")
    assert copies.record_contender(A, "0")
