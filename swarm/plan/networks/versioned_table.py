"""Implements a versioned table, whose entries are ordered by last change and sent to many nodes as deltas. Pure.

Each session stores only the version that its node has received. A change therefore costs one entry plus a flag for each
node, a slow node costs only one number, and nodes at the same version share one message.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from attrs import define, field

L = TypeVar("L")
"""The type of an entry's value."""
M = TypeVar("M")
"""The type of the messages that are built from the table."""

UNBATCHED_NODES_MAX = 50
"""The maximum number of nodes to which changes are sent immediately, without batching. Each node beyond this number
adds `BATCH_DELAY_PER_NODE_S` to the batching interval.
"""
BATCH_DELAY_PER_NODE_S = 0.001
"""Seconds added to the batching interval per node. Sending or receiving one message takes a tenth of this time, so
neither sending nor receiving uses more than 10% of a core.
"""
TOMBSTONES_MAX = 1000
"""The number of tombstones (removed entries) that are kept for nodes that have not yet seen the removal.

The oldest tombstones are dropped when their count reaches twice this number.
"""


def compute_batch_interval_s(node_count: int) -> float:
    """Return the interval, in seconds, over which the leader spreads out the messages that it exchanges with
    `node_count` nodes.
    """
    return max(0, node_count - UNBATCHED_NODES_MAX) * BATCH_DELAY_PER_NODE_S


@define(eq=False)
class VersionedEntry(Generic[L]):
    """An entry of a versioned table. `value` is None once the entry is removed, which makes it a tombstone."""

    value: L | None
    shares: int
    """The reference count: the number of store objects that contribute this entry."""
    version: int


@define(eq=False)
class VersionedTable(Generic[L, M]):
    """A table of reference-counted entries by ID, from which the delta since an earlier version can be built."""

    version: int
    complete_since: int
    """The oldest version for which a delta can be built. Nodes at an older version must receive the full table."""
    lines: dict[str, VersionedEntry[L]] = field(factory=dict)
    gone: int = 0
    _made: dict[int | None, M] = field(factory=dict)
    """The messages built for the current version, keyed by the version that their recipients already have."""

    @property
    def is_empty(self) -> bool:
        """True if all entries have been removed."""
        return self.gone == len(self.lines)

    def add(self, id: str, value: L, version: int) -> L:
        """Add a reference to an entry, and return the value object that all references share.

        The table advances to `version` only if the entry is new or has changed.
        """
        line = self.lines.get(id)
        if line is None or line.value != value:
            if line is None:
                line = VersionedEntry(value, 0, version)
            elif line.value is None:
                self.gone -= 1
            line.value = value
            self._mark_entry_changed(id, line, version)
        line.shares += 1
        assert line.value is not None, "the entry must have a value"
        return line.value

    def drop(self, id: str, version: int) -> L | None:
        """Release a reference to an entry. Return the entry's value if that was the last reference, and otherwise None."""
        line = self.lines[id]
        line.shares -= 1
        if line.shares:
            return None
        value, line.value = line.value, None
        self._mark_entry_changed(id, line, version)
        self.gone += 1
        if self.gone > 2 * TOMBSTONES_MAX:
            self._prune_tombstones()
        return value

    def _mark_entry_changed(self, id: str, entry: VersionedEntry[L], version: int) -> None:
        self.version = entry.version = version
        self._made.clear()
        # Reinsert the entry to keep the dict ordered by version.
        self.lines.pop(id, None)
        self.lines[id] = entry

    def _prune_tombstones(self) -> None:
        for id in [id for id, line in self.lines.items() if line.value is None][: self.gone - TOMBSTONES_MAX]:
            # A node that has not seen this tombstone can no longer be updated with a delta.
            self.complete_since = self.lines.pop(id).version
            self.gone -= 1

    def force_full_resync(self, version: int) -> None:
        """Advance to `version` and require every node to receive the full table again."""
        self.version = self.complete_since = version
        self._made.clear()

    def build_delta(self, sent_version: int | None, make_message: Callable[[list[L], tuple[str, ...]], M]) -> M:
        """Return a message with the changes since version `sent_version`, or with all entries if `sent_version` is None.

        Unless the message is cached, `make_message` builds it from the changed values and the IDs of removed entries.
        """
        message = self._made.get(sent_version)
        if message is None:
            message = self._made[sent_version] = make_message(*self._collect_changes(sent_version))
        return message

    def _collect_changes(self, sent_version: int | None) -> tuple[list[L], tuple[str, ...]]:
        ids: list[str] = []
        for id in reversed(self.lines):
            if sent_version is not None and self.lines[id].version <= sent_version:
                break
            ids.append(id)
        ids.reverse()
        values = [self.lines[id].value for id in ids]
        removed_ids = () if sent_version is None else tuple([id for id in ids if self.lines[id].value is None])
        return [value for value in values if value is not None], removed_ids
