"""Tests that the checkers detect a leader that commits too early or serves reads too early."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from swarm.raft.messages import Entry, EntryKind, Member, RaftMembership
from swarm.testing.checks.commits import CommitRules
from swarm.testing.doubles.memory_log import MemoryLogStore

VOTERS = RaftMembership((Member(1, "", ""), Member(2, "", ""), Member(3, "", ""), Member(4, "", "", learner=True)))


def make_leader(commit: int, *, reads_at: int | None = None) -> Any:
    """Return a fake leader of term 2 whose entries below index 10 are from term 1."""
    log = SimpleNamespace(commit=commit, membership=VOTERS, term_at=lambda index: 1 if index < 10 else 2)
    rounds = () if reads_at is None else (SimpleNamespace(commit=reads_at),)
    return SimpleNamespace(_state=SimpleNamespace(log=log, read_rounds=rounds), is_leader=True, term=2)


def make_disks(*ends: int) -> Any:
    """Return fake disks for members 1, 2, ..., whose logs end at the given indexes."""
    found = {}
    for raft_id, end in enumerate(ends, 1):
        log = MemoryLogStore()
        log.entries = [Entry(index, 1 if index < 10 else 2, EntryKind.EMPTY, b"") for index in range(5, end + 1)]
        found[raft_id] = SimpleNamespace(log=log)
    return found


@pytest.mark.parametrize(
    ("commit", "ends", "says"),
    [
        (11, (12, 11, 8), ""),
        (9, (12, 11, 8), "directly committed entry 9 from the earlier term 1"),
        (11, (12, 10, 8), "before a majority of voters had persisted the entry"),
        (11, (12, 10, 8, 12), "before a majority of voters had persisted the entry"),
    ],
)
def test_commit_requires_current_term_entry_on_a_majority_of_voter_disks(
    commit: int, ends: tuple[int, ...], says: str
) -> None:
    rules = CommitRules()
    assert rules.find_violation("m1", make_leader(8), make_disks(*ends), 0) == ""
    found = rules.find_violation("m1", make_leader(commit), make_disks(*ends), 0)
    assert says in found and bool(says) is bool(found)


def test_read_index_must_cover_commits_from_earlier_terms() -> None:
    assert CommitRules().find_violation("m1", make_leader(8, reads_at=8), make_disks(), 8) == ""
    assert "allows reads at index 8, but index 9 was" in CommitRules().find_violation(
        "m1", make_leader(8, reads_at=8), make_disks(), 9
    )
