"""Writes the dispatcher's pending changes to the store, one proposal at a time.

Changes that arrive while a proposal is in flight go into the next one. After a failed proposal, the next one waits for
a tick.
"""

from __future__ import annotations

from swarm.actors.dispatcher.batch import PendingWrites, WriteBatch
from swarm.actors.store.messages import ProposeChanges
from swarm.classes import frozen
from swarm.model.changes import TransactionResult
from swarm.model.ids import NodeId
from swarm.model.states import Role, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.nodes.removal import build_node_removal
from swarm.plan.volumes.inventory import keep_required_records
from swarm.ports.clock import Clock
from swarm.runtime.actor import Actor
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Message
from swarm.runtime.ref import Ref

PROPOSE_TIMEOUT_S = 30.0
"""Seconds after which a proposal is considered stuck, and callers waiting for the next proposal get an error. A stuck
proposal can take days to finish, for example if a disk is full.
"""
STALLED_AFTER_S = 2.0
"""Seconds after which a proposal counts as stalled, so that READY nodes get their sessions without a commit. This is
well below an agent's registration timeout.
"""
NODE_REMOVAL_ATTEMPTS_MAX = 8
"""The maximum number of attempts to remove a node. An attempt fails if the cluster object changes between the read and
the write. More consecutive conflicts than this limit are unlikely to happen by chance.
"""


@frozen
class ProposalFinished(Message):
    """A message with the outcome of the proposal that was in flight."""

    batch: WriteBatch
    results: tuple[TransactionResult, ...]
    error: SwarmError | None


class Proposer:
    """The component that proposes the dispatcher's pending writes to the store. `actor` receives each outcome as a
    `ProposalFinished` message. The proposals are fenced by the Raft `term`.
    """

    def __init__(self, actor: Actor, store: LocalRef, clock: Clock, term: int | None) -> None:
        self._actor = actor
        self._store = store
        self._clock = clock
        self._term = term
        self.gathered = PendingWrites()
        """The pending writes for the next proposal."""
        self._in_flight_since: float | None = None
        self._is_backing_off = False
        """Whether the last proposal failed, so that the next one must wait for a tick."""

    @property
    def is_stalled(self) -> bool:
        """Whether the proposal in flight is overdue, as it is while a majority of the managers cannot write."""
        return self._in_flight_since is not None and self._clock.monotonic() - self._in_flight_since >= STALLED_AFTER_S

    def propose(self, view: StoreView) -> None:
        """Propose the pending writes, unless a proposal is in flight or the last one has just failed."""
        if self._in_flight_since is not None or self._is_backing_off or not self.gathered:
            return
        batch = self.gathered.take_batch(view, self._clock.now())
        if not batch.groups and not self.gathered:
            return
        self._in_flight_since = self._clock.monotonic()
        if batch.groups:
            request = ProposeChanges(batch.groups, self._term)
            self._actor.ask_then(
                self._store, request, lambda call: ProposalFinished(batch, call.value or (), call.error)
            )
        else:  # The store already has everything in this batch, so continue with the rest in another turn.
            self._actor.post_self(ProposalFinished(batch, (), None))

    def finish_proposal(self, message: ProposalFinished, view: StoreView) -> None:
        """Notify the waiters of a finished proposal, and propose the writes that have been queued since."""
        self._in_flight_since = None
        if message.error is None:
            self.gathered.settle(message.batch, message.results)
        else:
            self._is_backing_off = True
            self.gathered.fail(message.batch, message.error)
        self.propose(view)

    def tick(self, view: StoreView) -> None:
        """Retry after a failed proposal, and fail the waiters if the current proposal is stuck."""
        self._is_backing_off = False
        self.propose(view)
        since = self._in_flight_since
        if since is not None and self._clock.monotonic() - since >= PROPOSE_TIMEOUT_S:
            text = "the managers cannot commit changes right now; run `swarm status` on a manager to see why"
            self.gathered.fail_waiters(SwarmError(ErrorCode.UNAVAILABLE, text))


async def remove_leaving_node(store: Ref, term: int | None, view: StoreView, node_id: NodeId, clock: Clock) -> None:
    """Remove a worker that is leaving voluntarily from the store, and return once the removal is committed.

    The worker has already stopped its tasks. Raise PRECONDITION if the node is a manager.
    """
    for _ in range(NODE_REMOVAL_ATTEMPTS_MAX):
        node, cluster = view.node(node_id), view.cluster
        if node is None or cluster is None:
            return
        name = format_node_name(view, node_id)
        if Role.MANAGER in (node.role, node.spec.desired_role):
            text = f"node {name} is a manager and cannot leave; demote it first with `swarm node demote {name}`"
            raise SwarmError(ErrorCode.PRECONDITION, text)
        group = keep_required_records(view, node, clock.now()) + build_node_removal(
            view, cluster, node, clock.now(), f"node {name} left the cluster", TaskState.SHUTDOWN
        )
        (result,) = await store.ask(ProposeChanges((group,), term), timeout_s=PROPOSE_TIMEOUT_S)
        if result is None:
            return
    raise SwarmError(
        ErrorCode.UNAVAILABLE, "could not remove this node because of concurrent changes to the cluster; try again"
    )
