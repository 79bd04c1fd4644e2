"""Requests to a manager's store actor, and what it sends to its watchers. Data only.

`actors/store/store.py` answers them. They never leave the node, because they carry live views and whole objects.
"""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.audit import AuditedRequest
from swarm.model.changes import Group, GroupResult, Kind
from swarm.model.events import Event
from swarm.model.ids import Version
from swarm.model.store.view import StoreView
from swarm.runtime.context import find_answered_caller
from swarm.runtime.message import Message, Request, Subscribe


def _find_audited_request() -> AuditedRequest | None:
    caller = find_answered_caller()
    return None if caller is None else caller.audit


@frozen
class ProposeChanges(Request[tuple[GroupResult, ...]]):
    """Commit these groups. Answered once they are applied here, with one result per group, in order.

    `term` protects against outdated authors: if it is not the leader's present term, everything is refused (None
    accepts any term). NOT_LEADER: nothing was proposed. UNAVAILABLE: leadership was lost in the meantime and the
    outcome is unknown.
    """

    groups: tuple[Group, ...]
    term: int | None = None
    audit: AuditedRequest | None = field(factory=_find_audited_request, eq=False, repr=False, kw_only=True)
    """The request whose record the store appends to each group.

    It defaults to the request that the proposing job answers, so that no handler can commit a change and forget its record.
    """


@frozen
class Committed(Message):
    """One applied batch: the view after it, its events in order, and the Raft index of its last entry.

    The view is live: after the next `await` it may be newer, but never older. An actor that follows the store
    (`Actor.subscribe`) gets these as messages. After a restart it may find some from an earlier watch in its mailbox,
    before the one that opens its own.
    """

    view: StoreView
    events: tuple[Event, ...]
    index: Version

    @property
    def opens(self) -> bool:
        """Whether this message opens a watch: it has no events, only the state as it is."""
        return not self.events


@frozen
class WatchStore(Subscribe[Committed]):
    """The store's present state (a `Committed` without events), then every applied batch that changed anything, without
    a gap.

    With `kinds`, only the batches that touched one of these tables, with all of their events. Fails with OVERRUN when
    the watcher was slower than its window, or when a snapshot replaced the store. The watcher then subscribes again and
    starts from the state that it gets.
    """

    kinds: frozenset[Kind] = frozenset(Kind)


@frozen
class ReadBarrier(Request[StoreView]):
    """A linearizable view: it contains everything that was committed before the request.

    UNAVAILABLE: no leader with a quorum answers.
    """
