"""Implements the `admission` actor, which runs on each manager, rejects removed or demoted nodes, and closes their links.

A certificate stays valid for months after an operator has removed its node, but the store records the removal. This
actor watches its manager's store, updates the router's list of removed nodes, and closes the affected links.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

import trio
from attrs import evolve

from swarm.actors.manager.listener import CloseLinks
from swarm.actors.store.messages import Committed, WatchStore
from swarm.ca.identity import PeerRole
from swarm.model.changes import Kind
from swarm.model.error_causes import ErrorCause
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.model.users import User
from swarm.runtime.actor import Actor, handles
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn
from swarm.wire.authorize import NODE_REMOVED_MESSAGE
from swarm.wire.routing.links import Links
from swarm.wire.routing.router import Router

log = logging.getLogger(__name__)

STORE_WATCH_REQUEST = WatchStore(frozenset({Kind.CLUSTER, Kind.NODE}))
STORE_WATCH_WINDOW = 64
EXPIRY_CHECK_INTERVAL_MAX_S = 300.0
"""The longest sleep before a token expires. Timers do not follow the wall clock when it is set or the host is suspended."""
LINK_CLOSE_DELAY_S = 1.0
"""Seconds to wait before closing a link. The delay lets the peer receive in-flight replies and the Raft message that
announces its removal.
"""


class PeerAdmission(Actor):
    """The `admission` actor, which cuts off nodes that no longer belong to the cluster. It tells `listener` to close
    their links, `router` to refuse messages from removed nodes, and `links` to refuse connections with revoked
    certificates.
    """

    def __init__(self, store: Ref, listener: Ref, router: Router, links: Links) -> None:
        self._store = store
        self._listener = listener
        self._router = router
        self._links = links
        self._rights: Mapping[str, User] = {}
        """Each user's permissions as of the last store state."""
        self._users: Sequence[User] = ()
        self._expiry_timer: trio.CancelScope | None = None

    async def on_start(self) -> None:
        self.keep_subscribed(self._store, STORE_WATCH_REQUEST, window=STORE_WATCH_WINDOW)

    @handles(Committed)
    def handle_committed(self, committed: Committed, _turn: Turn[None]) -> None:
        """Update the list of removed nodes, and close the links of the nodes that this batch removed or demoted."""
        view = committed.view
        if view.cluster is not None:
            self._router.removed = view.cluster.removed_nodes
            self._links.certificates_since = view.cluster.certificates_since
            if view.cluster.people is not self._users:
                self._users = view.cluster.people
                self._close_changed_user_links(self._users)
                self._close_links_of_invalid_tokens()
        removed_ids: list[str] = []
        demoted: list[NodeId] = []
        for event in committed.events:
            before = event.before
            if not isinstance(before, Node):
                continue
            now = view.node(before.id)
            if now is None:
                removed_ids.append(before.id)
            elif before.role is Role.MANAGER and now.role is Role.WORKER:
                demoted.append(before.id)
        if removed_ids:
            self.job(self._close_links_of_removed_nodes, tuple(removed_ids))
        if demoted:
            self.job(self._close_links_of_demoted_nodes, view, demoted)

    def _close_changed_user_links(self, users: Sequence[User]) -> None:
        """Close the links of users whose permissions have changed. New calls are always authorized against the current
        permissions, but streams that are already open would otherwise continue.

        The full user lists are compared, because a lagging manager receives a snapshot without the intermediate
        changes.
        """
        before, self._rights = self._rights, {user.name: _extract_permissions(user) for user in users}
        changed = {name for name, rights in before.items() if rights != self._rights.get(name)}
        if changed:
            self._links.close_where(
                lambda link: link.peer.role is PeerRole.PERSON and link.peer.node_id in changed,
                "this user's permissions have changed",
            )

    def _close_links_of_invalid_tokens(self) -> None:
        """Close the links of access tokens that were revoked or have expired, and run again at the next expiry."""
        remaining_s = {
            token.id: token.expires_at - self._links.clock.now() for user in self._users for token in user.access_tokens
        }
        self._links.close_where(
            lambda link: bool(link.peer.token_id) and remaining_s.get(link.peer.token_id, 0.0) <= 0,
            "this access token was revoked or has expired",
        )
        if self._expiry_timer is not None:
            self._expiry_timer.cancel()
        if delays_s := [delay_s for delay_s in remaining_s.values() if delay_s > 0]:
            # The lower bound keeps rounding errors from causing a series of ever shorter sleeps.
            delay_s = max(min(*delays_s, EXPIRY_CHECK_INTERVAL_MAX_S), 0.01)
            self._expiry_timer = self.call_later(delay_s, self._close_links_of_invalid_tokens)

    async def _close_links_of_removed_nodes(self, node_ids: tuple[str, ...]) -> None:
        await trio.sleep(LINK_CLOSE_DELAY_S)
        await self._listener.tell(CloseLinks(node_ids, NODE_REMOVED_MESSAGE, cause=ErrorCause.NODE_REMOVED.value))

    async def _close_links_of_demoted_nodes(self, view: StoreView, node_ids: list[NodeId]) -> None:
        """Close the links of demoted nodes, provided that the nodes are still workers. The role is checked again
        because a starting manager replays old demotions, which may have been reversed since.
        """
        await trio.sleep(LINK_CLOSE_DELAY_S)
        workers = tuple(id for id in node_ids if (node := view.node(id)) is not None and node.role is Role.WORKER)
        if workers:
            await self._listener.tell(
                CloseLinks(workers, "this node has been demoted to a worker", PeerRole.WORKER.value)
            )


def _extract_permissions(user: User) -> User:
    """Return the user without the fields that do not affect all of the user's open connections."""
    return evolve(user, token="", token_until=Instant(0.0), access_tokens=(), logins=(), ssh_keys=())
