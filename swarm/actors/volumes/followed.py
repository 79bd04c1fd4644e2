"""The base class of the leader's volume actors: nodes subscribe to them for work and report the results back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorApiActor
from swarm.model.changes import Transaction
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn

R = TypeVar("R")
T = TypeVar("T")

STORE_WATCH_WINDOW = 256
HEARTBEAT_INTERVAL_S = 20.0
"""Seconds between the heartbeats that tell nodes that they are still subscribed to the leader. See
`ManagerPool.follow_leader`.
"""


class WorkPublisherActor(OperatorApiActor, Generic[T]):
    """An actor that sends each subscribed node its complete work list, of type `T`, whenever the list changes."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._followers: dict[NodeId, Sink[T]] = {}
        self._sent: dict[NodeId, T] = {}
        """The last work list that was delivered to each node. A node without an entry may still be working from an
        earlier leader's list.
        """

    def _get_calling_node(self, turn: Turn[Any] | StreamTurn[Any]) -> NodeId:
        return NodeId(turn.caller.node_id) or self._node_id

    def _add_follower(self, node: NodeId, sink: Sink[T]) -> None:
        def remove_follower() -> None:
            if self._followers.get(node) is sink:
                del self._followers[node]
                self._sent.pop(node, None)

        self._followers[node] = sink
        self._sent.pop(node, None)
        sink.on_close(remove_follower)

    def _send_work_list(self, node: NodeId, work_list: T) -> None:
        """Send a subscribed node its work list, unless the node already has that list or has closed its stream."""
        if node in self._followers and work_list != self._sent.get(node):
            self._sent.pop(node, None)
            if self._followers[node].offer(work_list):
                self._sent[node] = work_list

    def _commit_report(self, turn: Turn[None], decide: Callable[[StoreView], Transaction]) -> None:
        """Commit the changes that result from a report, then reply."""
        self._commit_report_and_reply(turn, lambda view: (decide(view), None))

    def _commit_report_and_reply(self, turn: Turn[R], decide: Callable[[StoreView], tuple[Transaction, R]]) -> None:
        """Commit the changes that result from a report, then send the reply that `decide` returned."""

        async def decide_async(view: StoreView) -> tuple[Transaction, R]:
            return decide(view)

        self.answer_in_job(turn, self._commit_with_retry, decide_async, None)
