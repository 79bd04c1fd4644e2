"""Collects the dispatcher's pending writes while a proposal is in flight, and builds the next proposal from them.

It stores desired values, not store changes. The latest status of a task and the latest update for a node replace
earlier ones. The changes are computed from the store view when they are proposed, and values that are already stored
are not written again. The module is pure: it never waits, and it answers waiting callers only when it is given the
outcome of a batch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from attrs import define, evolve, field

from swarm.model.changes import Advance, RefusalCode, Transaction, TransactionResult, Update
from swarm.model.error_causes import ErrorCause
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.node_offers import fill_missing_fields
from swarm.model.objects import Node, NodeStatus, TaskStatus
from swarm.model.placement_reasons import TaskReason
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import NOT_A_MEMBER_MESSAGE

STATUSES_PER_PROPOSAL_MAX = 250
"""The maximum number of task statuses in one proposal. This amounts to about 50 KiB, applied in 2 ms."""
NODES_PER_PROPOSAL_MAX = 250
"""The maximum number of node objects in one proposal. Each takes about 1 KiB, including its description."""

CommitCallback = Callable[[SwarmError | None], None]
"""A callback that is called once, with None if the change was committed and with the error otherwise."""


@define
class PendingNodeUpdate:
    """A pending update to a node object. A field that is None is left unchanged."""

    state: NodeState | None = None
    message: str = ""
    address: str = ""
    description: NodeDescription | None = None
    waiters: list[CommitCallback] = field(factory=list)
    is_kept: bool = False
    """Whether to keep retrying the update after its waiters have received an error. Normally the update is then
    dropped, because the node sends it again. A READY node's registration sets this flag: its session may open without a
    commit, and the node then has no reason to register again.
    """

    def merge(self, newer: PendingNodeUpdate) -> None:
        """Copy the fields that a newer update sets, and keep the waiters of both updates."""
        if newer.state is not None:
            self.state, self.message = newer.state, newer.message
        self.address = newer.address or self.address
        self.description = newer.description if newer.description is not None else self.description
        self.waiters += newer.waiters
        self.is_kept |= newer.is_kept

    def fail_waiters(self, error: SwarmError) -> bool:
        """Report an error to the waiters. Return True if the update must stay queued, as no node will resend it."""
        waiters, self.waiters = self.waiters, []
        notify_waiters(waiters, error)
        return self.is_kept or not waiters


@define
class WriteBatch:
    """The contents of one proposal: a transaction for each status, then one for each node, and the waiters to notify."""

    groups: tuple[Transaction, ...]
    status_waiters: list[CommitCallback]
    statuses: dict[TaskId, Advance]
    nodes: list[tuple[NodeId, PendingNodeUpdate]]
    """The node updates, in the same order as their transactions."""


@define
class PendingWrites:
    """The writes that are waiting for the next proposal."""

    statuses: dict[TaskId, Advance] = field(factory=dict)
    status_waiters: deque[tuple[int, CommitCallback]] = field(factory=deque)
    """The callers that are waiting for task statuses to be written. Each entry pairs a threshold with a callback: once
    the `taken` counter reaches the threshold, all of that caller's statuses are in a batch. The thresholds are in
    ascending order.
    """
    taken: int = 0
    """The total number of statuses that have been put into batches."""
    nodes: dict[NodeId, PendingNodeUpdate] = field(factory=dict)
    _has_probe: bool = False

    def __bool__(self) -> bool:
        return bool(self.statuses or self.status_waiters or self.nodes)

    def add_status(self, task_id: TaskId, status: TaskStatus, reason: TaskReason | None = None) -> None:
        """Queue a task's status. The new status replaces any queued status for the same task, unless the queued status
        has a later state.
        """
        waiting = self.statuses.get(task_id)
        if waiting is None or _get_queued_task_state(waiting) <= status.state:
            self.statuses[task_id] = Advance(task_id, status=status, reason=reason)

    def add_status_waiter(self, waiter: CommitCallback) -> None:
        """Notify `waiter` once all currently queued statuses have been written.

        Statuses queued later do not delay the notification. Otherwise thousands of nodes would get their replies at the
        same moment.
        """
        self.status_waiters.append((self.taken + len(self.statuses), waiter))

    def add_probe(self, waiter: CommitCallback) -> None:
        """Notify `waiter` once a new proposal has been committed, even if there is nothing to write."""
        self._has_probe = True
        self.add_status_waiter(waiter)

    def add_node(self, node_id: NodeId, node_update: PendingNodeUpdate) -> None:
        """Queue an update for a node, merging it with any update that is already queued."""
        waiting = self.nodes.get(node_id)
        if waiting is None:
            self.nodes[node_id] = node_update
        else:
            waiting.merge(node_update)

    def take_batch(self, view: StoreView, now: Instant) -> WriteBatch:
        """Remove and return the contents of the next proposal. Anything beyond its size limits stays queued.

        Node updates that would change nothing in `view` are answered immediately and not proposed.
        """
        chosen = list(islice(self.statuses, STATUSES_PER_PROPOSAL_MAX))
        statuses = {task_id: self.statuses.pop(task_id) for task_id in chosen}
        self.taken += len(chosen)
        status_waiters: list[CommitCallback] = []
        while self.status_waiters and self.status_waiters[0][0] <= self.taken:
            status_waiters.append(self.status_waiters.popleft()[1])
        groups: list[Transaction] = [(status,) for status in statuses.values()]
        is_probe, self._has_probe = self._has_probe, False
        if is_probe and not groups:
            groups.append(())
        nodes: list[tuple[NodeId, PendingNodeUpdate]] = []
        for node_id in list(islice(self.nodes, NODES_PER_PROPOSAL_MAX)):
            wish = self.nodes.pop(node_id)
            node = view.node(node_id)
            if node is None:
                notify_waiters(wish.waiters, make_not_member_error(node_id))
                continue
            changed = apply_node_update(node, wish, now)
            if changed is node:
                notify_waiters(wish.waiters, None)
                continue
            groups.append((Update(changed),))
            nodes.append((node_id, wish))
        if not statuses and not is_probe:
            notify_waiters(status_waiters, None)
            status_waiters = []
        return WriteBatch(tuple(groups), status_waiters, statuses, nodes)

    def settle(self, batch: WriteBatch, results: Sequence[TransactionResult]) -> None:
        """Notify the waiters after the batch has been applied. Updates that conflicted with a concurrent change to
        their node are queued again.
        """
        notify_waiters(batch.status_waiters, None)
        # The node transactions come last in the proposal, so their results are at the end of the list.
        for (node_id, wish), result in zip(batch.nodes, results[len(results) - len(batch.nodes) :], strict=True):
            if result is None:
                notify_waiters(wish.waiters, None)
            elif result.code is RefusalCode.NOT_FOUND:
                notify_waiters(wish.waiters, make_not_member_error(node_id))
            else:
                self._requeue_node(node_id, wish)

    def fail(self, batch: WriteBatch, error: SwarmError) -> None:
        """Report an error to the waiters of a batch that is not known to have been applied. All task statuses are
        queued again, and so are the node updates that have no waiters or have `is_kept` set.
        """
        notify_waiters(batch.status_waiters, error)
        for task_id, lost in batch.statuses.items():
            waiting = self.statuses.get(task_id)
            if waiting is None or _get_queued_task_state(waiting) < _get_queued_task_state(lost):
                self.statuses[task_id] = lost
        # The remaining waiters may depend on a status from the failed batch, so they now wait for the whole queue.
        end = self.taken + len(self.statuses)
        self.status_waiters = deque([(end, waiter) for _, waiter in self.status_waiters])
        for node_id, wish in batch.nodes:
            if wish.fail_waiters(error):
                self._requeue_node(node_id, wish)

    def fail_waiters(self, error: SwarmError) -> None:
        """Report an error to all waiters, because the next proposal may not happen for a long time. All task statuses
        stay queued, and so do the node updates that have no waiters or have `is_kept` set.
        """
        waiters, self.status_waiters = self.status_waiters, deque()
        notify_waiters([waiter for _, waiter in waiters], error)
        for node_id, wish in [item for item in self.nodes.items() if item[1].waiters]:
            if not wish.fail_waiters(error):
                del self.nodes[node_id]

    def _requeue_node(self, node_id: NodeId, node_update: PendingNodeUpdate) -> None:
        newer = self.nodes.pop(node_id, None)
        if newer is not None:
            node_update.merge(newer)
        self.nodes[node_id] = node_update


def _get_queued_task_state(queued_change: Advance) -> TaskState:
    assert queued_change.status is not None, "a queued task change must have a status"
    return queued_change.status.state


def apply_node_update(node: Node, node_update: PendingNodeUpdate, now: Instant) -> Node:
    """Return the node with the update applied, or the same object if nothing changes. The `since` timestamp is updated
    only when the node's state changes.
    """
    status = node.status
    if node_update.state is not None:
        since = status.since if status.state is node_update.state else now
        status = NodeStatus(node_update.state, node_update.message, node_update.address or status.address, since)
    description = node.description if node_update.description is None else node_update.description
    if description.stalled:  # a daemon that started during the stall knows nothing about the runtime
        description = fill_missing_fields(description, node.description)
    if status == node.status and description == node.description:
        return node
    return evolve(node, status=status, description=description)


def notify_waiters(waiters: Iterable[CommitCallback], error: SwarmError | None) -> None:
    for waiter in waiters:
        waiter(error)


def make_not_member_error(node_id: NodeId) -> SwarmError:
    """Return the error for a node that is not in the store."""
    return SwarmError(ErrorCode.NOT_FOUND, format_node_not_member_error(node_id), ErrorCause.NOT_A_MEMBER.details)


def format_node_not_member_error(node_id: NodeId) -> str:
    """Return the error message for a node that is not in the store."""
    return f"node {node_id} {NOT_A_MEMBER_MESSAGE}"
