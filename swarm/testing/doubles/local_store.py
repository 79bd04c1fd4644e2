"""A store actor without Raft, which commits every proposal at once. For tests of actors that propose and watch."""

from __future__ import annotations

from attrs import frozen

from swarm.actors.store.messages import Committed, ProposeChanges, ReadBarrier, WatchStore
from swarm.model.changes import Change, Group, GroupResult, Kind
from swarm.model.events import Event
from swarm.model.ids import Version
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Sink
from swarm.runtime.turn import Later, StreamTurn, Turn


@frozen
class HoldProposals(Request[None]):
    """Hold all proposals from now on, or commit those held and stop holding."""

    held: bool


@frozen
class RefuseProposals(Request[None]):
    """Refuse every proposal with this error from now on. None ends it."""

    error: SwarmError | None


@frozen
class Replay(Request[GroupResult]):
    """Commit one group as if another author had proposed it. It is neither held nor recorded."""

    changes: tuple[Change, ...]


class LocalStoreActor(Actor):
    """Answers `actors/store/messages.py` from one `Store`. `proposals` records all committed groups, for tests."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.proposals: list[tuple[Group, ...]] = []
        self._watchers: dict[Sink[Committed], frozenset[Kind]] = {}
        """Each watcher's kinds, in order of arrival."""
        self._held: list[tuple[ProposeChanges, Later[tuple[GroupResult, ...]]]] | None = None
        self._error: SwarmError | None = None

    @on(ProposeChanges)
    def propose(self, request: ProposeChanges, turn: Turn[tuple[GroupResult, ...]]) -> tuple[GroupResult, ...] | None:
        """Apply the groups, or keep them while proposals are held."""
        if self._error is not None:
            raise SwarmError(self._error.code, self._error.text)
        if self._held is None:
            return self._commit(request.groups)
        self._held.append((request, turn.defer()))
        return None

    @on(HoldProposals)
    def hold(self, request: HoldProposals, _turn: Turn[None]) -> None:
        held, self._held = self._held or [], [] if request.held else None
        for proposal, later in held:
            later.answer(self._commit(proposal.groups))

    @on(RefuseProposals)
    def refuse(self, request: RefuseProposals, _turn: Turn[None]) -> None:
        self._error = request.error

    @on(Replay)
    def replay(self, request: Replay, _turn: Turn[GroupResult]) -> GroupResult:
        (result,) = self._apply((request.changes,))
        return result

    def fail_watchers(self, error: SwarmError) -> None:
        for sink in self._watchers:
            sink.fail(error)

    @on(WatchStore)
    def watch(self, request: WatchStore, turn: StreamTurn[Committed]) -> None:
        """Send the present state, then each batch that touches a watched kind."""
        turn.sink.offer(Committed(self.store, (), self.store.version))
        self._watchers[turn.sink] = request.kinds

    @on(ReadBarrier)
    def read(self, _request: ReadBarrier, _turn: Turn[StoreView]) -> StoreView:
        return self.store

    def _commit(self, groups: tuple[Group, ...]) -> tuple[GroupResult, ...]:
        self.proposals.append(groups)
        return self._apply(groups)

    def _apply(self, groups: tuple[Group, ...]) -> tuple[GroupResult, ...]:
        index = Version(self.store.version + 1)
        results, events = self.store.apply(groups, index)
        self._tell(tuple(events), index)
        return tuple(results)

    def _tell(self, events: tuple[Event, ...], index: Version) -> None:
        touched = {event.kind for event in events}
        self._watchers = {sink: kinds for sink, kinds in self._watchers.items() if not sink.closed}
        for sink, kinds in self._watchers.items():
            if not kinds.isdisjoint(touched) and not sink.offer(Committed(self.store, events, index)):
                sink.fail(SwarmError(ErrorCode.OVERRUN, "the watcher was too slow; watch anew"))
