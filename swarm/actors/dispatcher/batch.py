"""Gathers what the dispatcher has to write while one proposal is in flight, and builds the next one from it.

It keeps wishes, not changes. The newest status of a task and the newest wish for a node replace earlier ones. The
changes are made from the store's view when they are proposed, and what is already stored is not written again. Pure: it
does not wait, and answers waiting callers only when it is given the outcome of a batch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from attrs import define, evolve, field

from swarm.model.changes import Advance, Group, GroupResult, RefusalCode, Update
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.objects import Node, NodeStatus, TaskStatus
from swarm.model.placement_reasons import Reason
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError

STATUSES_MAX = 250
"""Statuses in one proposal: about 50 KiB, applied in 2 ms."""
NODES_MAX = 250
"""Node objects in one proposal. With their descriptions they take about 1 KiB each."""

Waiter = Callable[[SwarmError | None], None]
"""Called once, with None when the change is committed."""


@define
class NodeWish:
    """The wanted state of a node's object. None leaves a part as it is."""

    state: NodeState | None = None
    message: str = ""
    address: str = ""
    description: NodeDescription | None = None
    waiters: list[Waiter] = field(factory=list)

    def take_over(self, newer: NodeWish) -> None:
        """Take the parts that a newer wish sets. All waiters keep waiting."""
        if newer.state is not None:
            self.state, self.message = newer.state, newer.message
        self.address = newer.address or self.address
        self.description = newer.description if newer.description is not None else self.description
        self.waiters += newer.waiters


@define
class Batch:
    """One proposal: a group for each status, then one for each node, and the waiters to notify."""

    groups: tuple[Group, ...]
    status_waiters: list[Waiter]
    statuses: dict[TaskId, Advance]
    nodes: list[tuple[NodeId, NodeWish]]
    """In the order of their groups."""


@define
class Gathered:
    """Everything that waits for the next proposal."""

    statuses: dict[TaskId, Advance] = field(factory=dict)
    status_waiters: deque[tuple[int, Waiter]] = field(factory=deque)
    """Each with the value of `taken` at which all its statuses are in a batch. These values never fall."""
    taken: int = 0
    """Number of statuses that were put into batches."""
    nodes: dict[NodeId, NodeWish] = field(factory=dict)

    def __bool__(self) -> bool:
        return bool(self.statuses or self.status_waiters or self.nodes)

    def add_status(self, task_id: TaskId, status: TaskStatus, reason: Reason | None = None) -> None:
        """Add a task's status. It replaces an earlier one that waits here, unless that one is further on."""
        waiting = self.statuses.get(task_id)
        if waiting is None or _state_of(waiting) <= status.state:
            self.statuses[task_id] = Advance(task_id, status=status, reason=reason)

    def add_status_waiter(self, waiter: Waiter) -> None:
        """Notify `waiter` once everything that `statuses` holds now is written.

        Later statuses do not delay it: otherwise thousands of nodes would get their answers at the same moment.
        """
        self.status_waiters.append((self.taken + len(self.statuses), waiter))

    def add_node(self, node_id: NodeId, wish: NodeWish) -> None:
        """Add a wish for a node, merged with one that waits here."""
        waiting = self.nodes.get(node_id)
        if waiting is None:
            self.nodes[node_id] = wish
        else:
            waiting.take_over(wish)

    def take(self, view: StoreView, now: Instant) -> Batch:
        """The next proposal's content. What exceeds its limits stays for a later one.

        Wishes that the view already fulfils are answered at once and not proposed.
        """
        chosen = list(islice(self.statuses, STATUSES_MAX))
        statuses = {task_id: self.statuses.pop(task_id) for task_id in chosen}
        self.taken += len(chosen)
        status_waiters: list[Waiter] = []
        while self.status_waiters and self.status_waiters[0][0] <= self.taken:
            status_waiters.append(self.status_waiters.popleft()[1])
        groups: list[Group] = [(status,) for status in statuses.values()]
        nodes: list[tuple[NodeId, NodeWish]] = []
        for node_id in list(islice(self.nodes, NODES_MAX)):
            wish = self.nodes.pop(node_id)
            node = view.node(node_id)
            if node is None:
                tell(wish.waiters, SwarmError(ErrorCode.NOT_FOUND, removed_text(node_id)))
                continue
            changed = fulfil(node, wish, now)
            if changed is node:
                tell(wish.waiters, None)
                continue
            groups.append((Update(changed),))
            nodes.append((node_id, wish))
        if not statuses:
            tell(status_waiters, None)
            status_waiters = []
        return Batch(tuple(groups), status_waiters, statuses, nodes)

    def settle(self, batch: Batch, results: Sequence[GroupResult]) -> None:
        """Notify the waiters after the batch was applied. Node objects that had changed in the meantime are written
        again."""
        tell(batch.status_waiters, None)
        for (node_id, wish), result in zip(batch.nodes, results[len(results) - len(batch.nodes) :], strict=True):
            if result is None:
                tell(wish.waiters, None)
            elif result.code is RefusalCode.NOT_FOUND:
                tell(wish.waiters, SwarmError(ErrorCode.NOT_FOUND, removed_text(node_id)))
            else:
                self._again(node_id, wish)

    def fail(self, batch: Batch, error: SwarmError) -> None:
        """Fail the waiters after a batch that, as far as is known, was not applied. Statuses, and wishes without
        waiters, go into the next batch."""
        tell(batch.status_waiters, error)
        for task_id, lost in batch.statuses.items():
            waiting = self.statuses.get(task_id)
            if waiting is None or _state_of(waiting) < _state_of(lost):
                self.statuses[task_id] = lost
        end = self.taken + len(self.statuses)  # the waiters that are left may wait for a status that was in this batch
        self.status_waiters = deque([(end, waiter) for _, waiter in self.status_waiters])
        for node_id, wish in batch.nodes:
            waited_for = bool(wish.waiters)
            tell(wish.waiters, error)
            if not waited_for:
                self._again(node_id, wish)

    def refuse(self, error: SwarmError) -> None:
        """Fail the waiters because the next proposal may be far away. Statuses, and wishes without waiters, stay."""
        waiters, self.status_waiters = self.status_waiters, deque()
        tell([waiter for _, waiter in waiters], error)
        for node_id, wish in [found for found in self.nodes.items() if found[1].waiters]:
            del self.nodes[node_id]
            tell(wish.waiters, error)

    def _again(self, node_id: NodeId, wish: NodeWish) -> None:
        newer = self.nodes.pop(node_id, None)
        if newer is not None:
            wish.take_over(newer)
        self.nodes[node_id] = wish


def _state_of(advance: Advance) -> TaskState:
    assert advance.status is not None, "only statuses are gathered"
    return advance.status.state


def fulfil(node: Node, wish: NodeWish, now: Instant) -> Node:
    """The node as the wish wants it, or the same object if nothing differs. `since` changes only with the state."""
    status = node.status
    if wish.state is not None:
        since = status.since if status.state is wish.state else now
        status = NodeStatus(wish.state, wish.message, wish.address or status.address, since)
    description = node.description if wish.description is None else wish.description
    if status == node.status and description == node.description:
        return node
    return evolve(node, status=status, description=description)


def tell(waiters: Iterable[Waiter], error: SwarmError | None) -> None:
    for waiter in waiters:
        waiter(error)


def removed_text(node_id: NodeId) -> str:
    """The error text for a node that is not in the store."""
    return (
        f"node {node_id} is not, or no longer, in this cluster; to bring the machine back, run `swarm leave --force` there and "
        "join it again with a token"
    )
