"""Splits proposals into log entries of bounded size, and matches committed entries to their proposals.

The transactions in a proposal are independent, so a large proposal can be split into several entries, in order. Each
entry is encoded, stored and applied in bounded time. An entry starts with an ID that is unique to this incarnation of
the store. The proposing member looks up the transactions by that ID and applies them without decoding.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from attrs import define, field

from swarm.model.changes import Transaction, TransactionResult
from swarm.model.codec.changes import ENTRY_BYTES_MAX as ENTRY_BYTES_MAX
from swarm.model.codec.changes import encode_transactions
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Later

ENTRY_CHANGES_MAX = 250
"""The maximum number of changes in one entry, regardless of the size of the planner's batch. Encoding that many takes
half a millisecond, and applying them takes 1 ms.
"""
INCARNATION_ID_BYTES = 8
ENTRY_ID_BYTES = INCARNATION_ID_BYTES + 8
"""The size of an entry ID, which consists of the store incarnation's random ID followed by a counter."""

TransactionResults = tuple[TransactionResult, ...]


class TransactionTooLarge(Exception):
    """Raised when a single transaction does not fit in one entry."""

    def __init__(self, size_bytes: int) -> None:
        super().__init__(f"a transaction of {size_bytes} bytes does not fit in one log entry")
        self.size_bytes = size_bytes


@define(eq=False)
class PendingProposal:
    """A `ProposeChanges` request that has not been replied to yet."""

    groups: Sequence[Transaction]
    term: int | None
    later: Later[TransactionResults]
    sent: int = 0
    """The number of transactions that have already been put into entries."""
    entries: int = 0
    """The number of entries that have been sent."""
    results: list[TransactionResult] = field(factory=list)
    on_applied: Callable[[TransactionResults], None] | None = None
    """A callback that runs before the reply is sent, even if the proposer has canceled."""

    def record_results(self, results: Sequence[TransactionResult]) -> None:
        """Record the results of the proposal's next applied entry, and reply to the proposer once every entry has been
        applied. A proposal's entries are applied in order.
        """
        self.results += results
        if len(self.results) == len(self.groups):
            if self.on_applied is not None:
                self.on_applied(tuple(self.results))
            self.later.answer(tuple(self.results))

    def fail(self, error: SwarmError) -> None:
        """Fail the proposal because one of its entries will not, or may not, be applied. The remaining entries are not
        sent.
        """
        self.sent = len(self.groups)
        if self.entries > 1 or self.results:
            text = f"the change may have been partially committed: {error.text}"
            error = SwarmError(ErrorCode.UNAVAILABLE, text, error.details)
        self.later.fail(error)


class ProposalTracker:
    """The entries that this store has proposed but not yet applied, keyed by entry ID."""

    def __init__(self, incarnation_id: bytes) -> None:
        self._incarnation_id = incarnation_id
        self._count = 0
        self._waiting: dict[bytes, tuple[PendingProposal, Sequence[Transaction]]] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def encode_next_entry(self, proposal: PendingProposal) -> tuple[bytes, bytes]:
        """Return the ID and the bytes of the proposal's next entry. Raise `TransactionTooLarge` if the next transaction
        does not fit in an entry.
        """
        groups, data = _encode_next_batch(proposal.groups, proposal.sent)
        self._count += 1
        number = self._incarnation_id + self._count.to_bytes(ENTRY_ID_BYTES - INCARNATION_ID_BYTES, "big")
        self._waiting[number] = (proposal, groups)
        proposal.sent += len(groups)
        proposal.entries += 1
        return number, number + data

    def pop_entry(self, entry_id: bytes) -> tuple[PendingProposal, Sequence[Transaction]] | None:
        """Remove a committed or failed entry from the tracker, and return its proposal and transactions. Return None if
        another member proposed the entry, or if the entry has already been marked as failed.
        """
        return self._waiting.pop(entry_id, None)

    def fail_all(self, make_error: Callable[[], SwarmError]) -> None:
        """Fail all pending proposals, because their outcome can no longer be determined."""
        waiting, self._waiting = self._waiting, {}
        for proposal, _ in waiting.values():
            proposal.fail(make_error())


def _encode_next_batch(transactions: Sequence[Transaction], start_index: int) -> tuple[Sequence[Transaction], bytes]:
    """Return as many transactions from `start_index` onward as fit in one entry, along with their encoding."""
    end, changes = start_index, 0
    while end < len(transactions) and (end == start_index or changes + len(transactions[end]) <= ENTRY_CHANGES_MAX):
        changes += len(transactions[end])
        end += 1
    while True:
        chosen = transactions[start_index:end]
        data = encode_transactions(chosen)
        if len(data) <= ENTRY_BYTES_MAX:
            return chosen, data
        if len(chosen) == 1:
            raise TransactionTooLarge(len(data))
        # Too large. Retry with a prefix estimated to fill half of an entry.
        end = start_index + max(1, len(chosen) * ENTRY_BYTES_MAX // (2 * len(data)))
