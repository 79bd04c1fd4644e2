"""Checks which entries a leader treats as committed, and at which index it allows reads.

The leader's own bookkeeping is not trusted: when its commit index advances, the voters' disks are inspected.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from attrs import define, field

from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.sim.machine import SimMachine


@define
class CommitRules:
    """Checks each advance of a leader's commit index, by comparing the leader's state with its state after the previous
    turn.
    """

    _led: dict[str, tuple[int, int, Any]] = field(factory=dict)
    """The term, commit index and membership of each leader after its last turn, keyed by the incarnation of the Raft
    member.
    """

    def find_violation(self, run: str, core: Any, disks: Mapping[int, SimMachine], committed: int) -> str:
        """Return the violation found after a member's turn, or "" if there is none.

        `committed` is the highest index committed in earlier terms.
        """
        before = self._led.pop(run, None)
        if not core.is_leader:
            return ""
        state, term = core._state, core.term
        log = state.log
        self._led[run] = term, log.commit, log.membership
        if state.read_rounds and state.read_rounds[-1].commit < committed:
            return (
                f"allows reads at index {state.read_rounds[-1].commit}, but index {committed} was committed "
                "before this leader's term began"
            )
        if before is None or before[0] != term or before[1] == log.commit:
            return ""
        entry_term = log.term_at(log.commit)
        if entry_term is None:
            return ""  # compacted in the same turn
        # A leader may commit entries of earlier terms only indirectly, by committing one of its own term.
        if entry_term != term:
            return f"directly committed entry {log.commit} from the earlier term {entry_term} while leading term {term}"
        # The membership may have changed in this turn, so a majority of the old or the new one is enough.
        if not any(
            _is_persisted_on_majority(membership, disks, log.commit, term) for membership in (log.membership, before[2])
        ):
            return f"committed entry {log.commit} before a majority of voters had persisted the entry"
        return ""


def _is_persisted_on_majority(membership: Any, disks: Mapping[int, SimMachine], index: int, term: int) -> bool:
    """Return True if a majority of the voters have the log entry on disk. A voter whose log has since been erased is
    counted too, because it may have had the entry.
    """
    voters = [member.raft_id for member in membership.members if not member.learner]
    having = [voter for voter in voters if voter not in disks or _has_log_entry(disks[voter].log, index, term)]
    return 2 * len(having) > len(voters)


def _has_log_entry(disk: MemoryLogStore, index: int, term: int) -> bool:
    if disk.is_erased or (disk.snapshot is not None and disk.snapshot.meta.index >= index):
        return True
    position = index - disk.entries[0].index if disk.entries else -1
    return 0 <= position < len(disk.entries) and disk.entries[position].term == term
