"""Derives a service's slots from its tasks, and decides the order in which slots are removed when it scales down.

Slots are not stored. A slot consists of the tasks with one slot number (replicated services and jobs) or on one node
(global services), in creation order, which the store's indexes preserve. A slot is *serving* if it has live tasks, or
if its newest task terminated and may not be restarted; otherwise it is vacant. Tasks with the desired state REMOVE are
*leaving*: they do not make a slot serving, but a new task in the slot waits until they have stopped.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import IntEnum
from itertools import chain
from operator import attrgetter

from swarm.classes import frozen
from swarm.model.changes import Advance
from swarm.model.ids import NO_NODE, NodeId, ServiceId
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import TaskState
from swarm.plan.services.context import NodeCondition, ServiceContext
from swarm.plan.services.keys import NODE_KEY_PREFIX, SlotId, list_slot_tasks, make_slot_key
from swarm.plan.services.restart import evaluate_restart, resolve_restart_policy
from swarm.plan.slices import Slices
from swarm.plan.volumes.directories import find_data_node
from swarm.plan.volumes.local_state import list_local_state
from swarm.plan.volumes.placement import has_task_ever_run, list_slot_volumes
from swarm.plan.volumes.ties import TieFinder, TieStrength

SLOTS_RANKED_PER_TURN_MAX = 20_000
"""The maximum number of slots ranked for removal in one turn, which takes about 5 ms."""
_get_slot_number = attrgetter("number")


@frozen
class Slot:
    """One slot of a service, with its tasks, oldest first."""

    id: SlotId
    number: int
    node: NodeId
    """The slot's node for a global service; empty for other services."""
    key: str
    """The slot's planner key."""
    tasks: tuple[Task, ...]
    """The slot's tasks, excluding those marked for removal."""
    leaving: tuple[Task, ...]

    @property
    def live(self) -> list[Task]:
        """The slot's tasks that have not been asked to stop."""
        return [task for task in self.tasks if task.is_live]

    @property
    def newest(self) -> Task | None:
        """The newest task that is not marked for removal, or None."""
        return self.tasks[-1] if self.tasks else None


def build_slot(service_id: ServiceId, slot_id: SlotId, tasks: Iterable[Task]) -> Slot:
    """Build a slot from these tasks."""
    staying: list[Task] = []
    leaving: list[Task] = []
    for task in tasks:
        (leaving if task.desired is TaskState.REMOVE else staying).append(task)
    is_node = slot_id.startswith(NODE_KEY_PREFIX)
    number, node = (0, NodeId(slot_id[1:])) if is_node else (int(slot_id), NO_NODE)
    return Slot(slot_id, number, node, make_slot_key(service_id, slot_id), tuple(staying), tuple(leaving))


def load_slot(ctx: ServiceContext, slot_id: SlotId) -> Slot:
    """Return the slot with all its tasks from the store."""
    return build_slot(ctx.service.id, slot_id, list_slot_tasks(ctx.view, ctx.service.id, slot_id))


def find_finished_task(ctx: ServiceContext, slot: Slot) -> Task | None:
    """Return the slot's task if it has terminated permanently and still occupies the slot. Return None if the slot has
    a live task or is vacant.

    During a rollback, tasks from the failed update are ignored, so that they get replaced. Tasks that match the
    rollback's spec are not ignored; otherwise a short-lived program would be restarted for as long as the rollback
    lasts.
    """
    newest = slot.newest
    if newest is None or any(task.is_live for task in slot.tasks) or (ctx.rolling_back and not ctx.is_clean(newest)):
        return None
    is_rejected = newest.status.state is TaskState.REJECTED
    if newest.has_reason(ReasonCode.CONSTRAINT) and not is_rejected and not has_task_ever_run(newest):
        return None  # it was sent to its volume's node before it started, so its successor is no restart
    spec = ctx.spec_of(newest)
    if spec.may_complete and not ctx.spec.may_complete and ctx.is_clean(newest):
        spec = ctx.spec  # `restart: always` was added, which alone replaces no task
    verdict = evaluate_restart(newest, resolve_restart_policy(newest, spec), slot.tasks, newest.revision)
    return None if verdict.restart else newest


def find_abandoned_task(ctx: ServiceContext, slot: Slot, just_abandoned_task: Task | None = None) -> Task | None:
    """Return the slot's newest task if it matches the spec, has terminated and will not be restarted. Older tasks may
    still be running.
    """
    newest = slot.newest
    if newest is None or not ctx.is_clean(newest):
        return None
    is_given_up = not newest.is_live and newest.has_reason(ReasonCode.NOT_RESTARTED)
    return newest if is_given_up or newest is just_abandoned_task else None


def is_slot_serving(ctx: ServiceContext, slot: Slot) -> bool:
    """Return True if the slot counts toward the replica count."""
    return any(task.is_live for task in slot.tasks) or find_finished_task(ctx, slot) is not None


def is_still_stopping(ctx: ServiceContext, task: Task) -> bool:
    """Return True if a task that was asked to stop may still be running on a reachable node."""
    # An unassigned task is never assigned after it has been asked to stop.
    return not task.is_live and task.status.state >= TaskState.ASSIGNED and must_wait_for_stop(ctx, task)


def must_wait_for_stop(ctx: ServiceContext, task: Task) -> bool:
    """Return True if a replacement would have to wait for this task to stop. That is the case if the task has not
    terminated and its node is not lost.

    This includes an unassigned task, because the scheduler may be assigning it concurrently.
    """
    return task.status.state <= TaskState.RUNNING and ctx.get_task_node_condition(task) is not NodeCondition.LOST


def make_stop_change(task: Task, reason: TaskReason, desired: TaskState = TaskState.SHUTDOWN) -> Advance:
    """Return the change that asks a task to stop."""
    return Advance(task.id, desired=desired, reason=reason)


class OriginalDataClaim(IntEnum):
    """The strength of the evidence that a slot holds its service's original data, from weakest to strongest.

    The original data is the volume data that existed before the service was scaled up.
    """

    NONE = 0
    HAS_STATE = 1
    """The slot's tasks have written node-local state. Among such slots, the slot with the lowest number is the oldest."""
    HAS_REQUIRED_TIE = 2
    """The slot has a database outside of tracked volumes. Its node's report proves that even without a task history."""
    AWAITS_ORIGINAL = 3
    """The slot's task is unassigned, and may be waiting for the node with the original data. The slot is not known to
    have run on any other node.
    """
    RETURNS_TO_ORIGINAL = 4
    """The slot's task is unassigned, and its predecessor ran on the node with the original data."""
    ON_ORIGINAL = 5


@frozen
class RemovalCandidate:
    """The properties of a slot that determine whether it is kept when its service scales down."""

    number: int
    node: NodeId
    runs: bool
    steady: bool
    """Whether the slot has exactly one task, which is on a healthy node and does not fail its health check."""
    data: OriginalDataClaim = OriginalDataClaim.NONE
    serves_site: bool = False
    """Whether the slot has a ready task behind a route, on a node that is not lost."""


def build_removal_candidate(ctx: ServiceContext, slot_number: int, tasks: Iterable[Task]) -> RemovalCandidate:
    """Summarize a slot for ranking during a scale-down. The summary is based on the slot's live tasks, or on its last
    task if it has no live task.
    """
    tasks = tuple(tasks)
    current = [task for task in tasks if task.is_live] or tasks[-1:]
    node = current[0].node_id
    steady = len(current) == 1 and bool(node) and ctx.get_task_node_condition(current[0]) is NodeCondition.FINE
    steady = steady and not current[0].status.is_unhealthy
    runs = any(task.is_ready for task in current)
    serves_site = bool(ctx.spec.routes) and any(
        task.is_ready and ctx.get_task_node_condition(task) is not NodeCondition.LOST for task in current
    )
    return RemovalCandidate(slot_number, node, runs, steady, _compute_data_claim(ctx, tasks, current), serves_site)


def _compute_data_claim(ctx: ServiceContext, tasks: Sequence[Task], current_tasks: Sequence[Task]) -> OriginalDataClaim:
    """Return how strong the evidence is that a slot holds the service's original data. `tasks` is the slot's task
    history, oldest first.
    """
    stateful = [task for task in tasks if list_local_state(ctx.spec_of(task), task)]
    slot = current_tasks[0].slot
    is_reported = bool(ctx.view.data_mounts.list_for_slot(ctx.spec.name, slot))
    ties = TieFinder(ctx.view, ctx.spec, ctx.service.id).list_own_ties(slot) if is_reported else []
    if not stateful and not ties:
        return OriginalDataClaim.NONE
    writers = [task for task in stateful if has_task_ever_run(task)]
    if originals := _find_original_data_nodes(ctx, current_tasks[0]):
        if any(task.node_id in originals for task in current_tasks):
            return OriginalDataClaim.ON_ORIGINAL
        if any(not task.node_id for task in current_tasks):
            if not writers:  # the slot is new, or its history was reaped
                return OriginalDataClaim.AWAITS_ORIGINAL
            if writers[-1].node_id in originals:
                return OriginalDataClaim.RETURNS_TO_ORIGINAL
    if any(tie.strength is TieStrength.REQUIRED for tie in ties):
        return OriginalDataClaim.HAS_REQUIRED_TIE
    return OriginalDataClaim.HAS_STATE if writers or ties else OriginalDataClaim.NONE


def _find_original_data_nodes(ctx: ServiceContext, task: Task) -> set[NodeId]:
    """Return the nodes that hold the data that the service had before it was scaled up.

    For each volume that all slots mount, this is the volume's first primary node. Its other primary directories were
    created empty when the service scaled up.
    """
    node_ids: set[NodeId] = set()
    for volume in list_slot_volumes(ctx.spec, task.service_id, task.slot):
        stored = ctx.view.volumes.get_by_name(volume.name)
        if stored is not None and stored.homes and not volume.is_slot_scoped:
            node = find_data_node(ctx.view, stored.homes[0])
            node_ids.add(stored.homes[0].node_id if node is None else node.id)
    return node_ids


def choose_slots_to_remove(candidates: Collection[RemovalCandidate], surplus: int) -> Slices[list[SlotId]]:
    """Return the `surplus` slots to remove when scaling down, in order of removal.

    Slots that are unassigned, unhealthy, on a lost or draining node, or have several tasks go first. After that, slots
    are taken from the nodes that have the most, preferring those that are not running and then the highest numbers. The
    order is total: it does not depend on the input order, and removing some slots does not change which come next.

    The slot with the original data is removed last, whatever its condition. An outage until its node returns is better
    than silently continuing with another replica's data. Without such data, a slot that keeps a site up is removed last.
    """
    is_long = len(candidates) >= SLOTS_RANKED_PER_TURN_MAX
    if is_long:
        yield
    original = max(
        (candidate for candidate in candidates if candidate.data),
        key=lambda candidate: (candidate.data, -candidate.number),
        default=None,
    )
    sites = (candidate for candidate in candidates if candidate.serves_site)
    original = original or min(sites, key=lambda candidate: (not candidate.steady, candidate.number), default=None)
    running = sorted(
        [candidate for candidate in candidates if candidate.runs and candidate is not original], key=_get_slot_number
    )
    if is_long:
        yield
    others = sorted(
        [candidate for candidate in candidates if not candidate.runs and candidate is not original],
        key=_get_slot_number,
    )
    ordinals: dict[NodeId, int] = {} if original is None else {original.node: 0}
    by_ordinal: list[list[int]] = [] if original is None else [[original.number]]
    unsteady: list[int] = []
    for position, candidate in enumerate(chain(running, others), 1):
        if position % SLOTS_RANKED_PER_TURN_MAX == 0:
            yield
        if not candidate.steady:
            unsteady.append(candidate.number)
            continue
        # The ordinal is the slot's position on its node. Removing the highest ordinals first keeps the nodes balanced.
        ordinal = ordinals[candidate.node] = ordinals.get(candidate.node, -1) + 1
        if ordinal == len(by_ordinal):
            by_ordinal.append([])
        by_ordinal[ordinal].append(candidate.number)
    removed: list[int] = []
    for numbers in (unsteady, *reversed(by_ordinal)):
        removed += reversed(numbers)
        if len(removed) >= surplus:
            break
    return list(map(str, removed[:surplus]))
