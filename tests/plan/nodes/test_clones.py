"""A restarted daemon is let in again, and a second machine with the same state is not."""

from __future__ import annotations

from swarm.model.ids import NodeId
from swarm.plan.nodes.clones import COPIES_MAX, PROOF_HEARTBEATS, Copies

A, B = NodeId("a"), NodeId("b")


def proved(copies: Copies, life: str) -> None:
    """A life that comes while the one with the session goes on."""
    copies.came(A, life)
    for _ in range(PROOF_HEARTBEATS):
        copies.beat(A)


def test_one_heartbeat_may_be_the_last_of_a_dead_daemon_and_two_prove_a_copy() -> None:
    copies = Copies()
    assert not copies.came(A, "second")
    copies.beat(A)
    assert not copies.came(A, "second") and not copies.is_copy(A, "second")
    copies.beat(A)
    assert copies.came(A, "second") and copies.is_copy(A, "second")
    assert not copies.is_copy(A, "first") and not copies.is_copy(B, "second")


def test_heartbeats_before_a_life_came_and_those_of_other_nodes_prove_nothing() -> None:
    copies = Copies()
    for node in (A, B, A, B):
        copies.beat(node)
    assert not copies.came(A, "second")
    for _ in range(PROOF_HEARTBEATS):
        copies.beat(B)
    assert not copies.came(A, "second")


def test_a_life_that_got_the_session_does_not_testify_against_itself() -> None:
    copies = Copies()
    copies.came(A, "second")
    copies.registered(A, "second")
    for _ in range(PROOF_HEARTBEATS):
        copies.beat(A)
    assert not copies.is_copy(A, "second")


def test_whoever_comes_after_the_node_was_down_is_the_node() -> None:
    copies = Copies()
    proved(copies, "second")
    copies.forget(A)
    assert not copies.is_copy(A, "second") and not copies.came(A, "second")


def test_more_copies_than_are_remembered_are_not_taken_for_proved() -> None:
    copies = Copies()
    for number in range(COPIES_MAX):
        proved(copies, str(number))
    proved(copies, "one more")
    assert not copies.came(A, "one more")
    assert copies.came(A, "0")
