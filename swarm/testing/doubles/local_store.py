"""A store actor that commits every proposal at once, without Raft, for testing actors that propose and watch changes."""

from __future__ import annotations

from swarm.actors.store.messages import Committed, ProposeChanges, ReadBarrier, WatchStore
from swarm.classes import frozen
from swarm.model.changes import Change, Kind, Transaction, TransactionResult
from swarm.model.events import Event
from swarm.model.ids import Version
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Sink
from swarm.runtime.turn import Later, StreamTurn, Turn


@frozen
class HoldProposals(Request[None]):
    """A request to start or stop holding back proposals. When holding stops, the held proposals are committed."""

    held: bool


@frozen
class RefuseProposals(Request[None]):
    """A request to reject all further proposals with the given error. If the error is None, proposals are accepted again."""

    error: SwarmError | None


@frozen
class CommitExternalTransaction(Request[TransactionResult]):
    """A request to commit one transaction as if another author had proposed it. The transaction is neither held nor
    recorded.
    """

    changes: tuple[Change, ...]


class LocalStoreActor(Actor):
    """An actor that serves the requests in `actors/store/messages.py` from one `Store`. `proposals` records all
    committed transactions for tests.
    """

    def __init__(self, store: Store) -> None:
        self.store = store
        self.proposals: list[tuple[Transaction, ...]] = []
        self._watchers: dict[Sink[Committed], frozenset[Kind]] = {}
        """The object kinds that each watcher watches, in order of subscription."""
        self._held: list[tuple[ProposeChanges, Later[tuple[TransactionResult, ...]]]] | None = None
        self._error: SwarmError | None = None

    @handles(ProposeChanges)
    def propose(
        self, request: ProposeChanges, turn: Turn[tuple[TransactionResult, ...]]
    ) -> tuple[TransactionResult, ...] | None:
        """Apply the transactions, or queue them while proposals are held."""
        if self._error is not None:
            raise SwarmError(self._error.code, self._error.text)
        if self._held is None:
            return self._commit_transactions(request.groups)
        self._held.append((request, turn.defer()))
        return None

    @handles(HoldProposals)
    def hold_proposals(self, request: HoldProposals, _turn: Turn[None]) -> None:
        proposals, self._held = self._held or [], [] if request.held else None
        for proposal, later in proposals:
            later.answer(self._commit_transactions(proposal.groups))

    @handles(RefuseProposals)
    def refuse_proposals(self, request: RefuseProposals, _turn: Turn[None]) -> None:
        self._error = request.error

    @handles(CommitExternalTransaction)
    def commit_external(self, request: CommitExternalTransaction, _turn: Turn[TransactionResult]) -> TransactionResult:
        (result,) = self._apply_transactions((request.changes,))
        return result

    def fail_watchers(self, error: SwarmError) -> None:
        for sink in self._watchers:
            sink.fail(error)

    @handles(WatchStore)
    def watch(self, request: WatchStore, turn: StreamTurn[Committed]) -> None:
        """Send the current state, and then each batch of changes that affects a watched object kind."""
        turn.sink.offer(Committed(self.store, (), self.store.version))
        self._watchers[turn.sink] = request.kinds

    @handles(ReadBarrier)
    def read(self, _request: ReadBarrier, _turn: Turn[StoreView]) -> StoreView:
        return self.store

    def _commit_transactions(self, transactions: tuple[Transaction, ...]) -> tuple[TransactionResult, ...]:
        self.proposals.append(transactions)
        return self._apply_transactions(transactions)

    def _apply_transactions(self, transactions: tuple[Transaction, ...]) -> tuple[TransactionResult, ...]:
        index = Version(self.store.version + 1)
        results, events = self.store.apply(transactions, index)
        self._notify_watchers(tuple(events), index)
        return tuple(results)

    def _notify_watchers(self, events: tuple[Event, ...], index: Version) -> None:
        touched = {event.kind for event in events}
        self._watchers = {sink: kinds for sink, kinds in self._watchers.items() if not sink.closed}
        for sink, kinds in self._watchers.items():
            if not kinds.isdisjoint(touched) and not sink.offer(Committed(self.store, events, index)):
                sink.fail(SwarmError(ErrorCode.OVERRUN, "the watcher fell too far behind; restart the watch"))
