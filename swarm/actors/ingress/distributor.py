"""Implements the leader's `ingress` actor, which streams routes and certificates to the ingress nodes.

Each node receives its updates in pages (`IngressUpdate`), each with a limited number of hosts. The stream is separate
from the agent's session and uses the connection for bulk data, so that megabytes of certificates delay neither
heartbeats nor assignments. To keep the actor responsive, each turn either recomputes one batch of changed hosts from
the store or sends about one batch of hosts.

A page contains private keys. Before sending each page, the actor therefore checks in the store that the recipient is
still an ingress node.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import trio
from attrs import define

from swarm.actors.context import ManagerContext
from swarm.actors.store.messages import Committed, ReadBarrier, WatchStore
from swarm.model.changes import Kind
from swarm.model.ids import NodeId
from swarm.plan.ingress.directory import HOSTS_PER_BATCH
from swarm.plan.ingress.hosts import WATCHED_KINDS, list_affected_hosts
from swarm.plan.ingress.nodes import is_ingress_node
from swarm.plan.ingress.updates import IngressUpdate
from swarm.runtime import Actor, ErrorCode, SwarmError, Turn, handles
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.ingress import ConfirmIngress, FollowIngress

log = logging.getLogger("swarm.ingress")

STORE_WATCH_WINDOW = 256
READ_BARRIER_TIMEOUT_S = 10.0
SUBSCRIPTION_ID_LENGTH_MAX = 64
NOT_INGRESS_MESSAGE = "this node is not an ingress node"


@define(eq=False)
class _Stream:
    """The stream to one ingress node."""

    sink: Sink[IngressUpdate]
    is_blocked: bool = True
    """Whether the stream is waiting for the initial leadership check (`_confirm_leadership`), or for buffer space to
    send a page. No page is built in the meantime.
    """


class IngressDistributor(Actor):
    """The `ingress` actor, which runs in the leader scope and maintains `manager.ingress`."""

    mailbox_capacity = 16384
    """The mailbox capacity. It is large enough for the confirmations of 10,000 nodes to arrive at once."""
    is_patient = True

    def __init__(self, manager: ManagerContext) -> None:
        self._store = manager.store
        self._get_view = manager.view
        self._directory = manager.ingress
        self._streams: dict[NodeId, _Stream] = {}
        self._due: dict[NodeId, None] = {}
        """The nodes that may have a page to receive, oldest first."""
        self._announced_sequence = 0
        """The value of `_directory.sequence`, which counts the changes to distribute, when `_send_pages` last added all
        subscribed nodes to `_due`.
        """
        self._is_push_scheduled = False

    async def on_start(self) -> None:
        """Mark all routed hosts for recomputation, and start watching the store. This must precede the first
        subscription; otherwise a node could receive the initially empty set of hosts as the complete state, and drop
        its routes.
        """
        self._directory.clear()
        self._directory.mark_all_stale(self._get_view())
        self.keep_subscribed(self._store, WatchStore(WATCHED_KINDS), window=STORE_WATCH_WINDOW)

    @handles(Committed)
    def handle_committed(self, message: Committed, turn: Turn[None]) -> None:
        """Mark the changed hosts for recomputation, queue the nodes that may no longer be ingress nodes for a check,
        and send the resulting updates.
        """
        if message.is_initial:
            self._directory.mark_all_stale(message.view)
            self._due.update(dict.fromkeys(self._streams))
        for event in message.events:
            if event.kind is Kind.CLUSTER:
                self._due.update(dict.fromkeys(self._streams))
            elif event.kind is Kind.NODE:
                self._due[NodeId(event.object.id)] = None
            self._directory.mark_stale(list_affected_hosts(message.view, event))
        self._push()

    @handles(FollowIngress)
    def follow(self, request: FollowIngress, turn: StreamTurn[IngressUpdate]) -> None:
        """Start the calling node's subscription, and end its earlier one."""
        node_id = NodeId(turn.caller.node_id)
        if not self._is_ingress_node(node_id):
            raise SwarmError(ErrorCode.PRECONDITION, NOT_INGRESS_MESSAGE)
        if len(request.subscription_id) > SUBSCRIPTION_ID_LENGTH_MAX:
            raise SwarmError(
                ErrorCode.INVALID, f"a subscription ID has at most {SUBSCRIPTION_ID_LENGTH_MAX} characters"
            )
        self._end_stream(node_id, SwarmError(ErrorCode.UNAVAILABLE, "a newer subscription has replaced this one"))
        stream = self._streams[node_id] = _Stream(turn.sink)
        self._directory.subscribe(node_id, request.subscription_id, request.digest)
        turn.sink.on_close(lambda: self.call_soon(self._handle_stream_closed, node_id, stream))
        stream.sink.on_close(self.job(self._confirm_leadership, node_id, stream).cancel)

    async def _confirm_leadership(self, node_id: NodeId, stream: _Stream) -> None:
        """Confirm with a Raft read barrier that this manager is still the leader, then unblock the new stream. End the
        stream if the barrier fails.

        A deposed leader's state may be older than the node's. Sending that state could remove an `auth` or `allow` rule
        that has since been added to a host.
        """
        try:
            await self._store.ask(ReadBarrier(), timeout_s=READ_BARRIER_TIMEOUT_S)
        except SwarmError as error:
            stream.sink.fail(error)
            await self.call_in_turn(self._handle_stream_closed, node_id, stream)
        else:
            await self.call_in_turn(self._resume_stream, node_id, stream)

    @handles(ConfirmIngress)
    def confirm(self, request: ConfirmIngress, turn: Turn[None]) -> None:
        """Record that the calling node has applied all changes up to `request.sequence`."""
        self._directory.confirm(NodeId(turn.caller.node_id), request.subscription_id, request.sequence)

    def _is_ingress_node(self, node_id: NodeId) -> bool:
        view = self._get_view()
        node, cluster = view.node(node_id), view.cluster
        return node is not None and cluster is not None and is_ingress_node(cluster.settings.ingress, node)

    def _handle_stream_closed(self, node_id: NodeId, stream: _Stream) -> None:
        if self._streams.get(node_id) is stream:
            del self._streams[node_id]
            self._directory.unsubscribe(node_id)

    def _end_stream(self, node_id: NodeId, error: SwarmError) -> None:
        stream = self._streams.pop(node_id, None)
        if stream is not None:
            self._directory.unsubscribe(node_id)
            stream.sink.fail(error)

    # --- sending ----------------------------------------------------------------------------------------------------
    def _push(self) -> None:
        """Send pending route changes to the ingress nodes, in batches so that other messages are not delayed."""
        if self._is_push_scheduled:
            return
        if self._directory.refresh_batch(self._get_view(), _log_bad_host) or self._send_pages():
            self._is_push_scheduled = True
            self.call_soon(self._continue_push)

    def _continue_push(self) -> None:
        self._is_push_scheduled = False
        self._push()

    def _send_pages(self) -> bool:
        """Send pages to the nodes in `_due` until about `HOSTS_PER_BATCH` hosts have been sent in total. Return True if
        `_due` still has nodes.
        """
        if self._announced_sequence != self._directory.sequence:
            self._announced_sequence = self._directory.sequence
            self._due.update(dict.fromkeys(self._streams))
        budget = HOSTS_PER_BATCH
        while self._due and budget > 0:
            node_id = next(iter(self._due))
            del self._due[node_id]
            budget -= 1 + self._send_page(node_id)
        return bool(self._due)

    def _send_page(self, node_id: NodeId) -> int:
        """Send a node its next page, unless there is none or the stream is blocked. End the stream if the node is no
        longer an ingress node. Return the number of hosts in the page, or 0 if there was no page.
        """
        stream = self._streams.get(node_id)
        if stream is None:
            return 0
        if not self._is_ingress_node(node_id):
            self._end_stream(node_id, SwarmError(ErrorCode.PRECONDITION, NOT_INGRESS_MESSAGE))
            return 0
        page = None if stream.is_blocked else self._directory.build_page(node_id)
        if page is None:
            return 0
        if not stream.sink.offer(page):
            stream.is_blocked = True
            self.job(self._send_when_possible, node_id, stream, page)
        elif page.checkpoint is None:
            self._due[node_id] = None
        return len(page.hosts) + len(page.removed)

    async def _send_when_possible(self, node_id: NodeId, stream: _Stream, page: IngressUpdate) -> None:
        with suppress(trio.BrokenResourceError):  # the stream has ended, and is removed by whoever ended it
            await stream.sink.send(page)
            await self.call_in_turn(self._resume_stream, node_id, stream)

    def _resume_stream(self, node_id: NodeId, stream: _Stream) -> None:
        stream.is_blocked = False
        self._due[node_id] = None
        self._push()


def _log_bad_host(host: str, bug: Exception) -> None:
    log.error(
        "internal error while building the routes of %s; the host is not served until they change", host, exc_info=bug
    )
