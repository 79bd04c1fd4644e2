"""Defines the requests to a manager's store actor and the messages that it sends to its watchers.

`actors/store/store.py` handles the requests. These messages never leave the node, because they carry live views and
whole objects.
"""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.audit import AuditedRequest
from swarm.model.changes import Kind, Transaction, TransactionResult
from swarm.model.events import Event
from swarm.model.ids import Version
from swarm.model.store.view import StoreView
from swarm.runtime.context import find_current_caller
from swarm.runtime.message import Message, Request, Subscribe


def _find_audited_request() -> AuditedRequest | None:
    caller = find_current_caller()
    return None if caller is None else caller.audit


@frozen
class ProposeChanges(Request[tuple[TransactionResult, ...]]):
    """A request to commit transactions. The reply has one result per transaction, in order, and is sent once they are
    applied on this manager.

    `term` fences off stale proposers: if it is not the leader's current term, the whole request is rejected (None
    accepts any term). Fails with NOT_LEADER if nothing was proposed, or with UNAVAILABLE if leadership was lost and the
    outcome is unknown.
    """

    groups: tuple[Transaction, ...]
    term: int | None = None
    audit: AuditedRequest | None = field(factory=_find_audited_request, eq=False, repr=False, kw_only=True)
    """The API request that is being audited. The store appends its audit record to each transaction.

    It defaults to the request that the proposing job is serving, so that no handler can commit a change without its
    record.
    """


@frozen
class Committed(Message):
    """A notification of one applied batch, with the resulting view, the events in order, and the Raft index of the last
    entry.

    The view is live: after the next `await` it may be newer, but never older. An actor that watches the store with
    `Actor.subscribe` receives these as messages. After a restart, its mailbox may still hold some from an earlier
    watch, ahead of the initial message of the new one.
    """

    view: StoreView
    events: tuple[Event, ...]
    index: Version

    @property
    def is_initial(self) -> bool:
        """True if this is the first message of a watch, which carries the current state and no events."""
        return not self.events


@frozen
class WatchStore(Subscribe[Committed]):
    """A subscription to the store's current state (a `Committed` without events), followed by every applied batch that
    changed something, with no gaps.

    `kinds` limits the stream to batches that touched one of those tables; each still includes all of its events. The
    stream fails with OVERRUN if the watcher falls more than its window behind or a snapshot replaces the store. The
    watcher should then resubscribe and resynchronize from the initial state.
    """

    kinds: frozenset[Kind] = frozenset(Kind)


@frozen
class ReadBarrier(Request[StoreView]):
    """A request for a linearizable view, which includes everything committed before the request.

    Fails with UNAVAILABLE if no leader with a quorum responds.
    """
