"""Proposals under way: splits them into entries of bounded size, and matches committed entries with their proposals.

The groups of a proposal are independent of each other, so a large proposal may become several entries, in order. Each
is encoded, stored and applied in bounded time. An entry begins with a number that only this run of this store uses. The
member that proposed it finds the groups by that number and applies them without decoding.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from attrs import define, field

from swarm.model.changes import Group, GroupResult
from swarm.model.codec.changes import ENTRY_BYTES_MAX as ENTRY_BYTES_MAX
from swarm.model.codec.changes import encode_groups
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Later

ENTRY_CHANGES = 250
"""Changes in one entry. Encoding them takes half a millisecond and applying them 1 ms, however large the planner's batch
is."""
LIFE_BYTES = 8
NUMBER_BYTES = LIFE_BYTES + 8
"""Size of an entry's number: random bytes for this run of the store, then a counter."""

Results = tuple[GroupResult, ...]


class TooLarge(Exception):
    """A single group does not fit into an entry."""

    def __init__(self, size_bytes: int) -> None:
        super().__init__(f"{size_bytes} bytes")
        self.size_bytes = size_bytes


@define(eq=False)
class Proposal:
    """One `ProposeChanges` until it is answered."""

    groups: Sequence[Group]
    term: int | None
    later: Later[Results]
    sent: int = 0
    """Number of groups that are already in entries."""
    entries: int = 0
    """Number of entries sent."""
    results: list[GroupResult] = field(factory=list)
    on_applied: Callable[[Results], None] | None = None
    """Called before the answer, even if the author has given up."""

    def applied(self, results: Sequence[GroupResult]) -> None:
        """Take the results of the next applied entry. Entries of one proposal are applied in order."""
        self.results += results
        if len(self.results) == len(self.groups):
            if self.on_applied is not None:
                self.on_applied(tuple(self.results))
            self.later.answer(tuple(self.results))

    def failed(self, error: SwarmError) -> None:
        """Fail the proposal: one of its entries will not, or may not, be applied. The rest is not sent."""
        self.sent = len(self.groups)
        if self.entries > 1 or self.results:
            text = f"only a part of the change may have been committed: {error.text}"
            error = SwarmError(ErrorCode.UNAVAILABLE, text, error.details)
        self.later.fail(error)


class Proposals:
    """Entries that were proposed here and are not applied yet, by their number."""

    def __init__(self, life: bytes) -> None:
        self._life = life
        self._count = 0
        self._waiting: dict[bytes, tuple[Proposal, Sequence[Group]]] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def next_entry(self, proposal: Proposal) -> tuple[bytes, bytes]:
        """The number and the bytes of the proposal's next entry. `TooLarge` when its first group does not fit into
        one."""
        groups, data = _cut(proposal.groups, proposal.sent)
        self._count += 1
        number = self._life + self._count.to_bytes(NUMBER_BYTES - LIFE_BYTES, "big")
        self._waiting[number] = (proposal, groups)
        proposal.sent += len(groups)
        proposal.entries += 1
        return number, number + data

    def take(self, number: bytes) -> tuple[Proposal, Sequence[Group]] | None:
        """The proposal and the groups of an entry that was committed or failed. None if another member proposed it, or
        it was given up."""
        return self._waiting.pop(number, None)

    def fail_all(self, error: Callable[[], SwarmError]) -> None:
        """Fail all proposals, because their outcome will not become known."""
        waiting, self._waiting = self._waiting, {}
        for proposal, _ in waiting.values():
            proposal.failed(error())


def _cut(groups: Sequence[Group], start: int) -> tuple[Sequence[Group], bytes]:
    """As many groups from `start` on as fit into one entry, and their bytes."""
    end, changes = start, 0
    while end < len(groups) and (end == start or changes + len(groups[end]) <= ENTRY_CHANGES):
        changes += len(groups[end])
        end += 1
    while True:
        chosen = groups[start:end]
        data = encode_groups(chosen)
        if len(data) <= ENTRY_BYTES_MAX:
            return chosen, data
        if len(chosen) == 1:
            raise TooLarge(len(data))
        end = start + max(1, len(chosen) * ENTRY_BYTES_MAX // (2 * len(data)))
