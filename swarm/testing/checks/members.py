"""Checks that Raft membership changes one step at a time, and that each snapshot holds the membership at its index.

A member's log is inspected after each of its turns. A leader's new membership entry is checked against the commit
index, and a new snapshot against the memberships committed before it.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Any

from attrs import define, field


@define
class MembershipRules:
    """Tracks the memberships in the logs of all Raft members, and checks how they change."""

    _committed: dict[int, Any] = field(factory=dict)
    """The committed memberships, by log index."""
    _newest: dict[str, int] = field(factory=dict)
    """For each incarnation of a member, the index of the newest membership entry in its log."""
    _snapshots: dict[str, int] = field(factory=dict)
    """For each incarnation of a member, the index of its newest snapshot."""

    def find_violation(self, run: str, core: Any) -> str:
        """Return the violation found after a member's turn, or "" if there is none."""
        log = core._state.log
        newest_index, previous_index = log.membership_index, self._newest.get(run)
        self._newest[run] = newest_index
        if log.snapshot.index < newest_index <= log.commit:
            self._committed.setdefault(newest_index, log.membership)
        if self._snapshots.get(run) != log.snapshot.index:
            self._snapshots[run] = log.snapshot.index
            if log.snapshot.membership != self._get_membership_at_index(log.snapshot.index, log.snapshot.membership):
                return (
                    f"has a snapshot at index {log.snapshot.index} whose membership differs from the membership committed "
                    "at that index"
                )
        if previous_index is None or newest_index <= previous_index or not core.is_leader:
            return ""
        if previous_index > log.commit:
            return (
                f"changed the membership at index {newest_index} before the previous change at index "
                f"{previous_index} was committed"
            )
        if log.term_at(log.commit) != core.term:
            return f"changed the membership at index {newest_index} before committing any entry in term {core.term}"
        return ""

    def _get_membership_at_index(self, index: int, default: Any) -> Any:
        indexes = sorted(self._committed)
        position = bisect_right(indexes, index)
        return self._committed[indexes[position - 1]] if position else default
