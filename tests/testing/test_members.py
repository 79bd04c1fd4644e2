"""Tests that the checkers detect illegal Raft membership changes, and snapshots whose membership belongs to another index."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from swarm.testing.checks.members import MembershipRules


def make_leader(
    newest: int, commit: int, term: int = 2, *, snapshot: int = 0, members: str = "ab", then: str = "ab"
) -> Any:
    """Return a fake leader in term 2 whose committed entries below index 10 are from term 1."""
    log = SimpleNamespace(
        membership_index=newest,
        membership=members,
        commit=commit,
        term_at=lambda index: 1 if index < 10 else 2,
        snapshot=SimpleNamespace(index=snapshot, membership=then),
    )
    return SimpleNamespace(_state=SimpleNamespace(log=log), is_leader=True, term=term)


@pytest.mark.parametrize(
    ("first", "then", "says"),
    [
        (make_leader(1, 10), make_leader(11, 10), ""),
        (make_leader(11, 10), make_leader(12, 10), "before the previous change at index 11 was committed"),
        (make_leader(1, 9), make_leader(10, 9), "before committing any entry in term 2"),
    ],
)
def test_membership_changes_one_at_a_time_and_after_a_commit_in_the_term(first: Any, then: Any, says: str) -> None:
    rules = MembershipRules()
    assert rules.find_violation("m1", first) == ""
    found = rules.find_violation("m1", then)
    assert says in found
    assert bool(says) is bool(found)


def test_snapshot_must_have_the_membership_at_its_index() -> None:
    rules = MembershipRules()
    assert rules.find_violation("m1", make_leader(11, 12, members="abc")) == ""
    assert rules.find_violation("m1", make_leader(15, 16, members="bc", snapshot=13, then="abc")) == ""
    assert "membership differs" in rules.find_violation("m1", make_leader(15, 16, members="bc", snapshot=14, then="bc"))
