"""Answers operators' requests about nodes, as a part of the actor `control`. `plan/requests/nodes.py` decides."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from swarm.actors.control import views
from swarm.actors.control.requests import READ_TIMEOUT_S, OperatorsActor, Read
from swarm.actors.control.streams.progress import follow_drain
from swarm.actors.raft.messages import CheckDemotion, RaftStatusView
from swarm.model.changes import Group, Update
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.store.view import StoreView
from swarm.plan.progress.reports import DrainProgress
from swarm.plan.requests import nodes as node_requests
from swarm.plan.requests.lookup import find_node
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import control as api

R = TypeVar("R")


def node_views(view: StoreView, raft: RaftStatusView) -> tuple[api.NodeView, ...]:
    """All nodes as operators see them."""
    return tuple(views.listed_node_view(view, node, raft) for node in view.nodes())


class NodesApi(OperatorsActor):
    """Lists, changes and removes nodes."""

    def _read_nodes(self, turn: Turn[R], stale: bool, answer: Callable[[StoreView, RaftStatusView], R]) -> None:
        async def read() -> R:
            view = self._local() if stale else await self._barrier()
            return answer(view, await self._raft_status())

        self.answer_in_job(turn, read)

    @on(api.ListNodes)
    def list_nodes(self, request: api.ListNodes, turn: Turn[tuple[api.NodeView, ...]]) -> None:
        self._read_nodes(turn, request.stale, node_views)

    @on(api.GetNode)
    def get_node(self, request: api.GetNode, turn: Turn[api.NodeView]) -> None:
        self._read_nodes(
            turn, request.stale, lambda view, raft: views.node_view(view, find_node(view, request.who), raft)
        )

    @on(api.UpdateNode)
    def update_node(self, request: api.UpdateNode, turn: Turn[api.NodeView]) -> None:
        """Replace a node's spec. A demotion is refused if the other managers would lose their quorum."""

        async def decide(view: StoreView) -> tuple[Group, None]:
            group = node_requests.update_node(view, request.id, request.version, request.spec)
            if node_requests.is_demotion(find_node(view, request.id), request.spec):
                await self._check_demotion(request.id)
            return group, None

        async def write() -> api.NodeView:
            await self._commit_newest(decide, self._author(turn))
            after = self._local()
            return views.node_view(after, find_node(after, request.id), None)

        self.answer_in_job(turn, write)

    @on(api.RemoveNode)
    def remove_node(self, request: api.RemoveNode, turn: Turn[Node]) -> None:
        """Delete a node. A lost manager is deleted only if the others keep their quorum."""

        async def decide(view: StoreView) -> tuple[Group, Node]:
            node = find_node(view, request.who)
            status = await self._raft_status()
            member = any(one.node_id == node.id for one in status.members)
            # The view may be newer by now, so the node is found in it again.
            node, group = node_requests.remove_node(view, request.who, request.force, self._clock.now(), member=member)
            if member:
                await self._check_demotion(node.id)
            return group, node

        self.answer_in_job(turn, self._commit_newest, decide, self._author(turn))

    @on(api.FenceNode)
    def fence_node(self, request: api.FenceNode, turn: Turn[Node]) -> None:
        """Take an operator's word that a node is off."""

        def decide(view: StoreView) -> tuple[Group, Read[Node]]:
            node, group = node_requests.fence_node(view, request.who, self._clock.now())
            return group, lambda after: after.node(node.id) or node

        self._write(turn, decide)

    @on(api.RotateTunnelKeys)
    def rotate_tunnel_keys(self, request: api.RotateTunnelKeys, turn: Turn[tuple[Node, ...]]) -> None:
        """Have nodes make new keys. They hear of it by their sessions."""

        def decide(view: StoreView) -> tuple[Group, Read[tuple[Node, ...]]]:
            changed = node_requests.with_new_keys(view, request.names)
            return tuple([Update(node) for node in changed]), lambda after: changed

        self._write(turn, decide)

    async def _check_demotion(self, id: NodeId) -> None:
        """Raise PRECONDITION, with the numbers, if the other managers would lose their quorum. A node that is not a
        member may go."""
        try:
            await self._manager.membership.ask(CheckDemotion(id), timeout_s=READ_TIMEOUT_S)
        except SwarmError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise

    @on(api.WatchDrain)
    def watch_drain(self, request: api.WatchDrain, turn: StreamTurn[DrainProgress]) -> None:
        self._tell_in_job(turn, follow_drain, self._store, request.id, self._clock, turn.sink)
