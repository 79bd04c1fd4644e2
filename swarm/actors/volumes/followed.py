"""What the leader's actors for volumes share: nodes follow them for their tasks, and report to them what is done."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorsActor
from swarm.model.changes import Group
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn

R = TypeVar("R")
T = TypeVar("T")

WATCH_WINDOW = 256
SIGN_S = 20.0
"""Between two signs of life, by which nodes know that they follow the leader: see `Managers.follow_leader`."""


class FollowedActor(OperatorsActor, Generic[T]):
    """Sends each node all of its tasks, a `T`, whenever they have changed."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._followers: dict[NodeId, Sink[T]] = {}
        self._sent: dict[NodeId, T] = {}
        """The last tasks that got through to each. A node that has heard nothing yet may still do what an earlier leader
        wanted."""

    def _caller(self, turn: Turn[Any] | StreamTurn[Any]) -> NodeId:
        return NodeId(turn.caller.node_id) or self._me

    def _add_follower(self, node: NodeId, sink: Sink[T]) -> None:
        def left() -> None:
            if self._followers.get(node) is sink:
                del self._followers[node]
                self._sent.pop(node, None)

        self._followers[node] = sink
        self._sent.pop(node, None)
        sink.on_close(left)

    def _send(self, node: NodeId, tasks: T) -> None:
        """Send a follower its tasks, unless it has them or has already closed its stream."""
        if node in self._followers and tasks != self._sent.get(node):
            self._sent.pop(node, None)
            if self._followers[node].offer(tasks):
                self._sent[node] = tasks

    def _record(self, turn: Turn[None], decide: Callable[[StoreView], Group]) -> None:
        """Commit what follows from a report, then answer it."""
        self._record_and_reply(turn, lambda view: (decide(view), None))

    def _record_and_reply(self, turn: Turn[R], decide: Callable[[StoreView], tuple[Group, R]]) -> None:
        """Commit what follows from a report, then send the reply that came with the decision."""

        async def decide_now(view: StoreView) -> tuple[Group, R]:
            return decide(view)

        self.answer_in_job(turn, self._commit_newest, decide_now, None)
