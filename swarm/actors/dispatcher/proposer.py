"""Writes what the dispatcher gathers, one proposal at a time.

What arrives while a proposal is in flight goes into the next one. After a proposal that failed, the next waits for a
tick.
"""

from __future__ import annotations

from attrs import frozen

from swarm.actors.dispatcher.batch import Batch, Gathered
from swarm.actors.store.messages import ProposeChanges
from swarm.model.changes import GroupResult
from swarm.model.ids import NodeId
from swarm.model.states import Role, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.nodes.removal import departure
from swarm.ports.clock import Clock
from swarm.runtime.actor import Actor
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Message
from swarm.runtime.ref import Ref

PROPOSE_TIMEOUT_S = 30.0
"""A proposal that takes longer may take days, for example when a disk is full. Callers that wait for the next one are
then refused."""
ATTEMPTS = 8
"""The cluster object may change between reading and writing it. More changes than this in a row are not a
coincidence."""


@frozen
class Proposed(Message):
    """The outcome of the proposal in flight."""

    batch: Batch
    results: tuple[GroupResult, ...]
    error: SwarmError | None


class Proposer:
    """`actor` receives the outcomes, as `Proposed`. `term` fences the proposals."""

    def __init__(self, actor: Actor, store: LocalRef, clock: Clock, term: int | None) -> None:
        self._actor = actor
        self._store = store
        self._clock = clock
        self._term = term
        self.gathered = Gathered()
        """What the next proposal contains."""
        self._in_flight_since: float | None = None
        self._held_up = False
        """The last proposal failed."""

    def propose(self, view: StoreView) -> None:
        """Write what has gathered, unless a proposal is in flight."""
        if self._in_flight_since is not None or self._held_up or not self.gathered:
            return
        batch = self.gathered.take(view, self._clock.now())
        if not batch.groups and not self.gathered:
            return
        self._in_flight_since = self._clock.monotonic()
        if batch.groups:
            request = ProposeChanges(batch.groups, self._term)
            self._actor.ask_then(self._store, request, lambda call: Proposed(batch, call.value or (), call.error))
        else:  # the store has all of it already: go on with the rest in another turn
            self._actor.note(Proposed(batch, (), None))

    def proposed(self, message: Proposed, view: StoreView) -> None:
        """Notify the waiters, and propose what has gathered in the meantime."""
        self._in_flight_since = None
        if message.error is None:
            self.gathered.settle(message.batch, message.results)
        else:
            self._held_up = True
            self.gathered.fail(message.batch, message.error)
        self.propose(view)

    def tick(self, view: StoreView) -> None:
        """Try again after a failure, and refuse callers that would wait for too long."""
        self._held_up = False
        self.propose(view)
        since = self._in_flight_since
        if since is not None and self._clock.monotonic() - since >= PROPOSE_TIMEOUT_S:
            text = "the managers cannot write at the moment; `swarm status` on them says why"
            self.gathered.refuse(SwarmError(ErrorCode.UNAVAILABLE, text))


async def take_out(store: Ref, term: int | None, view: StoreView, node_id: NodeId, clock: Clock) -> None:
    """Remove the record of a worker that leaves by itself, and return when that is committed. It has stopped its tasks before.
    PRECONDITION for a manager."""
    for _ in range(ATTEMPTS):
        node, cluster = view.node(node_id), view.cluster
        if node is None or cluster is None:
            return
        name = node_name(view, node_id)
        if Role.MANAGER in (node.role, node.spec.desired_role):
            text = f"node {name} is a manager and cannot leave; demote it first with `swarm node demote {name}`"
            raise SwarmError(ErrorCode.PRECONDITION, text)
        group = departure(view, cluster, node, clock.now(), f"node {name} left the cluster", TaskState.SHUTDOWN)
        (result,) = await store.ask(ProposeChanges((group,), term), timeout_s=PROPOSE_TIMEOUT_S)
        if result is None:
            return
    raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster changes too fast to take this node out of it; try again")
