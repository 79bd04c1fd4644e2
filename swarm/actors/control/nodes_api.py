"""Handles the `control` actor's requests about nodes. The changes are computed in `plan/requests/nodes.py`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from swarm.actors.control import views
from swarm.actors.control.requests import READ_TIMEOUT_S, OperatorApiActor, ReplyBuilder
from swarm.actors.control.streams.progress import follow_drain
from swarm.actors.raft.messages import CheckDemotion, RaftStatusView
from swarm.model.changes import Transaction, Update
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.reports.progress import DrainProgress
from swarm.model.store.view import StoreView
from swarm.plan.requests import nodes as node_requests
from swarm.plan.requests.lookup import find_node
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import control as api

R = TypeVar("R")


def list_node_views(view: StoreView, raft: RaftStatusView) -> tuple[api.NodeView, ...]:
    """Return the operator's view of every node."""
    return tuple(views.build_node_view_with_fallback(view, node, raft) for node in view.nodes())


class NodesApi(OperatorApiActor):
    """Request handlers that list, update and remove nodes."""

    def _read_nodes(
        self, turn: Turn[R], allow_stale: bool, build_reply: Callable[[StoreView, RaftStatusView], R]
    ) -> None:
        async def read() -> R:
            view = self._local_view() if allow_stale else await self._read_latest_view()
            return build_reply(view, await self._fetch_raft_status())

        self.answer_in_job(turn, read)

    @handles(api.ListNodes)
    def list_nodes(self, request: api.ListNodes, turn: Turn[tuple[api.NodeView, ...]]) -> None:
        self._read_nodes(turn, request.stale, list_node_views)

    @handles(api.GetNode)
    def get_node(self, request: api.GetNode, turn: Turn[api.NodeView]) -> None:
        self._read_nodes(
            turn, request.stale, lambda view, raft: views.build_node_view(view, find_node(view, request.who), raft)
        )

    @handles(api.UpdateNode)
    def update_node(self, request: api.UpdateNode, turn: Turn[api.NodeView]) -> None:
        """Replace a node's spec. A demotion is refused if the other managers would lose their quorum."""

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            group = node_requests.update_node(view, request.id, request.version, request.spec)
            if node_requests.is_demotion(find_node(view, request.id), request.spec):
                await self._check_demotion(request.id)
            return group, None

        async def write() -> api.NodeView:
            await self._commit_with_retry(decide, self._get_author(turn))
            after = self._local_view()
            return views.build_node_view(after, find_node(after, request.id), None)

        self.answer_in_job(turn, write)

    @handles(api.RemoveNode)
    def remove_node(self, request: api.RemoveNode, turn: Turn[Node]) -> None:
        """Remove a node. An unreachable manager is removed only if the other managers keep their quorum."""

        async def decide(view: StoreView) -> tuple[Transaction, Node]:
            node = find_node(view, request.who)
            status = await self._fetch_raft_status()
            member = any(raft_member.node_id == node.id for raft_member in status.members)
            # `remove_node` resolves the name again, because the view may have changed during the await.
            node, group = node_requests.remove_node(
                view, request.who, request.force, self._clock.now(), is_raft_member=member
            )
            if member:
                await self._check_demotion(node.id)
            return group, node

        self.answer_in_job(turn, self._commit_with_retry, decide, self._get_author(turn))

    @handles(api.FenceNode)
    def fence_node(self, request: api.FenceNode, turn: Turn[Node]) -> None:
        """Fence a node, trusting the operator's assertion that it is powered off."""

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[Node]]:
            node, group = node_requests.fence_node(view, request.who, self._clock.now())
            return group, lambda after: after.node(node.id) or node

        self._serve_write(turn, decide)

    @handles(api.RotateTunnelKeys)
    def rotate_tunnel_keys(self, request: api.RotateTunnelKeys, turn: Turn[tuple[Node, ...]]) -> None:
        """Make the given nodes generate new WireGuard keys. The nodes are notified through their dispatcher sessions."""

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[tuple[Node, ...]]]:
            changed = node_requests.request_new_tunnel_keys(view, request.names)
            return tuple([Update(node) for node in changed]), lambda after: changed

        self._serve_write(turn, decide)

    async def _check_demotion(self, id: NodeId) -> None:
        """Raise PRECONDITION if demoting the node would leave the other managers without a quorum. The error includes
        the manager counts.

        The check passes for a node that is not a Raft member.
        """
        try:
            await self._manager.membership.ask(CheckDemotion(id), timeout_s=READ_TIMEOUT_S)
        except SwarmError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise

    @handles(api.WatchDrain)
    def watch_drain(self, request: api.WatchDrain, turn: StreamTurn[DrainProgress]) -> None:
        self._stream_in_job(turn, follow_drain, self._store, request.id, self._clock, turn.sink)
