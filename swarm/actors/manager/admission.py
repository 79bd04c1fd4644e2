"""The actor `admission`, on each manager: rejects nodes that were removed or demoted, and ends their links.

A certificate stays valid for months after an operator removed its node, but the store knows of the removal. This actor
follows its manager's store, updates the router's list of removed nodes, and ends the links concerned.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

import trio
from attrs import evolve

from swarm.actors.manager.listener import EndLinks
from swarm.actors.store.messages import Committed, WatchStore
from swarm.ca.identity import PeerRole
from swarm.model.changes import Kind
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.model.users import Person
from swarm.runtime.actor import Actor, on
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn
from swarm.wire.authorize import REMOVED
from swarm.wire.routing.links import Links
from swarm.wire.routing.router import Router

log = logging.getLogger(__name__)

WATCHED = WatchStore(frozenset({Kind.CLUSTER, Kind.NODE}))
WATCH_WINDOW = 64
FAREWELL_S = 1.0
"""Seconds before links end, so that answers under way, and Raft's message that the member is out, still arrive."""


class Admission(Actor):
    """`listener` ends links; `router` refuses messages from removed nodes, `links` connections with old certificates."""

    def __init__(self, store: Ref, listener: Ref, router: Router, links: Links) -> None:
        self._store = store
        self._listener = listener
        self._router = router
        self._links = links
        self._rights: Mapping[str, Person] = {}
        """What counts of each person, as of the last state."""

    async def started(self) -> None:
        self.keep_subscribed(self._store, WATCHED, window=WATCH_WINDOW)

    @on(Committed)
    def heed(self, committed: Committed, _turn: Turn[None]) -> None:
        """Update the list of removed nodes, and end the links of those that this batch removed or demoted."""
        view = committed.view
        if view.cluster is not None:
            self._router.removed = view.cluster.removed_nodes
            self._links.certificates_since = view.cluster.certificates_since
            self._end_people(view.cluster.people)
        gone: list[str] = []
        demoted: list[NodeId] = []
        for event in committed.events:
            before = event.before
            if not isinstance(before, Node):
                continue
            now = view.node(before.id)
            if now is None:
                gone.append(before.id)
            elif before.role is Role.MANAGER and now.role is Role.WORKER:
                demoted.append(before.id)
        if gone:
            self.job(self._end_removed, tuple(gone))
        if demoted:
            self.job(self._end_demoted, view, demoted)

    def _end_people(self, people: Sequence[Person]) -> None:
        """End the links of people who may do other things now. Each new call is asked about anyway, but streams go on.

        Whole states are compared, since a manager that was behind gets a snapshot without the changes in between.
        """
        before, self._rights = self._rights, {person.name: _rights(person) for person in people}
        changed = {name for name, rights in before.items() if rights != self._rights.get(name)}
        if changed:
            self._links.close_where(
                lambda link: link.peer.role is PeerRole.PERSON and link.peer.node_id in changed,
                "this user's rights have changed",
            )

    async def _end_removed(self, node_ids: tuple[str, ...]) -> None:
        await trio.sleep(FAREWELL_S)
        await self._listener.tell(EndLinks(node_ids, REMOVED))

    async def _end_demoted(self, view: StoreView, node_ids: list[NodeId]) -> None:
        """End the links of nodes that are still workers. A manager that starts sees old demotions, which may have been
        reversed since."""
        await trio.sleep(FAREWELL_S)
        workers = tuple(id for id in node_ids if (node := view.node(id)) is not None and node.role is Role.WORKER)
        if workers:
            await self._listener.tell(EndLinks(workers, "this node is a worker now", PeerRole.WORKER.value))


def _rights(person: Person) -> Person:
    """What counts of a person while they are connected."""
    return evolve(person, token="", token_until=Instant(0.0))
