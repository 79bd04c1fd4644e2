"""Slots: the units of work of a service, derived from its tasks, and the order in which they go when a service shrinks.

Slots are not stored. A slot is the tasks with one slot number (replicated services and jobs) or on one node (global
ones), in order of creation, which the store's indexes keep. A slot *serves* when it has live tasks, or when its newest
task ended and may not be restarted; otherwise it is vacant. Tasks with the desired state REMOVE are leaving: they do
not make a slot serve, but a new task in the slot waits until they have stopped.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import IntEnum
from itertools import chain
from operator import attrgetter

from attrs import frozen

from swarm.model.changes import Advance
from swarm.model.ids import NO_NODE, NodeId, ServiceId
from swarm.model.objects import Task
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.states import TaskState
from swarm.plan.services.context import NodeCondition, ServiceContext
from swarm.plan.services.keys import ON_NODE, SlotId, slot_key, tasks_of
from swarm.plan.services.restart import judge
from swarm.plan.slices import Slices
from swarm.plan.volumes.directories import node_of
from swarm.plan.volumes.local_state import local_state
from swarm.plan.volumes.placement import has_written, volumes_of

RANKED_A_TURN = 20_000
"""Most slots of which one turn finds out which have to go: about 5 ms."""
_number_of = attrgetter("number")


@frozen
class Slot:
    """One slot's tasks, oldest first."""

    id: SlotId
    number: int
    node: NodeId
    """The node of a global service's slot; empty for other services."""
    key: str
    """The slot's key for its planner."""
    tasks: tuple[Task, ...]
    """The tasks that are not leaving."""
    leaving: tuple[Task, ...]

    @property
    def live(self) -> list[Task]:
        """The tasks that are wanted to run."""
        return [task for task in self.tasks if task.is_live]

    @property
    def newest(self) -> Task | None:
        """The newest task that is not leaving."""
        return self.tasks[-1] if self.tasks else None


def slot_of(service_id: ServiceId, slot_id: SlotId, tasks: Iterable[Task]) -> Slot:
    """The slot that consists of these tasks."""
    staying: list[Task] = []
    leaving: list[Task] = []
    for task in tasks:
        (leaving if task.desired is TaskState.REMOVE else staying).append(task)
    is_node = slot_id.startswith(ON_NODE)
    number, node = (0, NodeId(slot_id[1:])) if is_node else (int(slot_id), NO_NODE)
    return Slot(slot_id, number, node, slot_key(service_id, slot_id), tuple(staying), tuple(leaving))


def slot_at(ctx: ServiceContext, slot_id: SlotId) -> Slot:
    """A slot with all its tasks."""
    return slot_of(ctx.service.id, slot_id, tasks_of(ctx.view, ctx.service.id, slot_id))


def finished_task(ctx: ServiceContext, slot: Slot) -> Task | None:
    """The task that ended permanently and still represents its slot. None for a live or vacant slot.

    During a rollback, tasks of the failed update do not count and are replaced. Tasks that match the rollback's spec do
    count; otherwise a program that exits soon would be restarted for as long as the rollback lasts.
    """
    newest = slot.newest
    if newest is None or any(task.is_live for task in slot.tasks) or (ctx.rolling_back and not ctx.is_clean(newest)):
        return None
    verdict = judge(newest, ctx.spec_of(newest).task.restart, slot.tasks, newest.revision)
    return None if verdict.restart else newest


def given_up_task(ctx: ServiceContext, slot: Slot, by_this_plan: Task | None = None) -> Task | None:
    """The slot's newest task, if it matches the spec, ended and is not restarted. Older tasks may still run."""
    newest = slot.newest
    if newest is None or not ctx.is_clean(newest):
        return None
    is_given_up = not newest.is_live and newest.has_reason(ReasonCode.NOT_RESTARTED)
    return newest if is_given_up or newest is by_this_plan else None


def serves(ctx: ServiceContext, slot: Slot) -> bool:
    """Whether the slot counts towards the number of replicas."""
    return any(task.is_live for task in slot.tasks) or finished_task(ctx, slot) is not None


def is_held(ctx: ServiceContext, task: Task) -> bool:
    """Whether a task that was told to stop may still be running on a reachable node."""
    # A task without a node gets none after it was told to stop.
    return not task.is_live and task.status.state >= TaskState.ASSIGNED and holds_when_stopped(ctx, task)


def holds_when_stopped(ctx: ServiceContext, task: Task) -> bool:
    """Whether a task that is told to stop now must be waited for: it has not ended, and its node is not lost.

    This includes a task without a node, since the scheduler may be assigning one at this moment.
    """
    return task.status.state <= TaskState.RUNNING and ctx.place_of(task) is not NodeCondition.LOST


def stop(task: Task, reason: Reason, desired: TaskState = TaskState.SHUTDOWN) -> Advance:
    """Tell a task to stop."""
    return Advance(task.id, desired=desired, reason=reason)


class DataClaim(IntEnum):
    """The evidence that a slot has its service's original data, from the weakest to the strongest."""

    NONE = 0
    HAS_STATE = 1
    """It has written node-local state. Among such slots, the lowest number is the oldest."""
    AWAITS_ORIGINAL = 2
    """Its task has no node yet, and is not known to have come from another node than that of the original."""
    RETURNS_TO_ORIGINAL = 3
    """Its task has no node yet, and its predecessor ran on the node of the original."""
    ON_ORIGINAL = 4


@frozen
class Candidate:
    """The facts that decide whether a slot stays when its service shrinks."""

    number: int
    node: NodeId
    runs: bool
    steady: bool
    """The slot has exactly one task, on a node without problems."""
    data: DataClaim = DataClaim.NONE


def candidate(ctx: ServiceContext, number: int, tasks: Iterable[Task]) -> Candidate:
    """The facts about a slot, from its live tasks or else from the one that finished."""
    tasks = tuple(tasks)
    standing = [task for task in tasks if task.is_live] or tasks[-1:]
    node = standing[0].node_id
    steady = len(standing) == 1 and bool(node) and ctx.place_of(standing[0]) is NodeCondition.FINE
    runs = any(task.is_up for task in standing)
    return Candidate(number, node, runs, steady, _claim_to_data(ctx, tasks, standing))


def _claim_to_data(ctx: ServiceContext, tasks: Sequence[Task], standing: Sequence[Task]) -> DataClaim:
    """Rank a slot by its tasks, oldest first. `standing` are those that represent it now."""
    stateful = [task for task in tasks if local_state(ctx.spec_of(task), task)]
    if not stateful:
        return DataClaim.NONE
    writers = [task for task in stateful if has_written(task)]
    if originals := _nodes_with_original(ctx, standing[0]):
        if any(task.node_id in originals for task in standing):
            return DataClaim.ON_ORIGINAL
        if any(not task.node_id for task in standing):
            if not writers:  # the slot is new, or its history was reaped
                return DataClaim.AWAITS_ORIGINAL
            if writers[-1].node_id in originals:
                return DataClaim.RETURNS_TO_ORIGINAL
    return DataClaim.HAS_STATE if writers else DataClaim.NONE


def _nodes_with_original(ctx: ServiceContext, task: Task) -> set[NodeId]:
    """Return the first home of each volume that all slots name. Later homes began empty, when the service grew."""
    found: set[NodeId] = set()
    for volume in volumes_of(ctx.spec, task.service_id, task.slot):
        stored = ctx.view.volumes.named(volume.name)
        if stored is not None and stored.homes and not volume.is_of_slot:
            node = node_of(ctx.view, stored.homes[0])
            found.add(stored.homes[0].node_id if node is None else node.id)
    return found


def choose_removed(candidates: Collection[Candidate], surplus: int) -> Slices[list[SlotId]]:
    """The slots to remove from a service that has this surplus, in order of removal.

    First go slots without a node, on a lost or draining node, or with several tasks. Then come the last slots on the
    nodes with the most of them, slots that do not run, and the highest numbers. The order is total: it does not depend
    on the input's order, and removing some slots does not change which ones are next.

    The slot with the original data goes last, whatever its condition: an outage until its node returns is better than a
    service that silently continues on another replica's data.
    """
    is_long = len(candidates) >= RANKED_A_TURN
    if is_long:
        yield
    original = max((it for it in candidates if it.data), key=lambda it: (it.data, -it.number), default=None)
    running = sorted([it for it in candidates if it.runs and it is not original], key=_number_of)
    if is_long:
        yield
    others = sorted([it for it in candidates if not it.runs and it is not original], key=_number_of)
    ordinals: dict[NodeId, int] = {} if original is None else {original.node: 0}
    by_ordinal: list[list[int]] = [] if original is None else [[original.number]]
    unsteady: list[int] = []
    for position, it in enumerate(chain(running, others), 1):
        if position % RANKED_A_TURN == 0:
            yield
        if not it.steady:
            unsteady.append(it.number)
            continue
        ordinal = ordinals[it.node] = ordinals.get(it.node, -1) + 1
        if ordinal == len(by_ordinal):
            by_ordinal.append([])
        by_ordinal[ordinal].append(it.number)
    removed: list[int] = []
    for numbers in (unsteady, *reversed(by_ordinal)):
        removed += reversed(numbers)
        if len(removed) >= surplus:
            break
    return list(map(str, removed[:surplus]))
