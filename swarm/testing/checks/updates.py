"""Checks that an update replaces no more tasks at a time than its service's parallelism allows, and that it stops no
healthy task before the successor can start.

Each time a task of an update starts, the tasks in progress are counted from the store rather than taken from the
orchestrator's memory. The check does not run when a task is created, since a plan may create it in one log entry and
stop another task in the next. Tasks on nodes that were unavailable when the newest task was created are not counted,
because the newest task took their place.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from math import inf

from attrs import define, evolve, field

from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import ServiceId, TaskId
from swarm.model.objects import Node, Service, Task
from swarm.model.placement.constraints import compile_constraints
from swarm.model.placement_reasons import ReasonCode
from swarm.model.prefetch import PrefetchState
from swarm.model.specs import ContainerSpec, ServiceSpec, StartCondition, UpdateConfig
from swarm.model.states import Availability, NodeState, TaskOrigin, TaskState, UpdateOrder, UpdateState
from swarm.model.store.store import Store
from swarm.plan.services.restart import OLD_TASK_STOP_TIMEOUT_S

NODE_RETURN_LAG_S = 1.0
"""Seconds that the orchestrator may need to notice that a lost node is back. The delay arises because the node's new
state must be committed first.
"""


def find_parallelism_violation(
    store: Store,
    task_id: TaskId,
    once_paused: Collection[TaskId] = (),
    committed_at: Mapping[str, float] | None = None,
) -> str:
    """Return why starting this task exceeds its update's parallelism, or "" if it does not.

    An update does not wait for the tasks in `once_paused`, so they are not counted. `committed_at` holds the virtual
    times at which tasks were created and nodes last changed their state. The stored timestamps alone do not give the
    order of those events once a leader's clock has been set back.
    """
    new_task = store.task(task_id)
    service = None if new_task is None else store.service(new_task.service_id)
    if (
        new_task is None
        or service is None
        or new_task.origin is not TaskOrigin.UPDATE
        or new_task.revision != service.revision
        or service.spec.members is not None  # `member_stops.py` has their rule
    ):
        return ""
    config = _get_update_config(service)
    steps = [
        task
        for task in store.tasks_of_service(service.id)
        if task.origin is TaskOrigin.UPDATE
        and task.revision == new_task.revision
        and task.is_live
        and task.status.state < TaskState.RUNNING
        and not _repeats_interrupted_step(store, task)
    ]
    newest = max((task.created_at for task in steps), default=new_task.created_at)
    committed_at = committed_at or {}
    newest_commit = max((committed_at.get(task.id, inf) for task in steps), default=inf)
    ready = {
        node.id
        for node in store.nodes()
        if _is_usable(node)
        and node.status.since < newest - NODE_RETURN_LAG_S
        and committed_at.get(node.id, -inf) < newest_commit - NODE_RETURN_LAG_S
    }
    in_progress = sum(task.node_id in ready and task.id not in once_paused for task in steps)
    if not 0 < config.parallelism < in_progress:
        return ""
    return (
        f"an update of service {service.spec.name} is replacing {in_progress} tasks at a time, but its parallelism "
        f"is {config.parallelism}"
    )


def find_surge_violation(
    store: Store,
    task_id: TaskId,
    running: Iterable[Collection[TaskId]],
    once_paused: Collection[TaskId],
    committed_at: Mapping[str, float],
) -> str:
    """Return a violation if starting this task makes a start-first update run more extra tasks than its parallelism
    allows, and otherwise "".

    `running` has, for each slot of the service, the tasks that actually run on the hosts. The other arguments are those
    of `find_parallelism_violation`.
    """
    step = store.task(task_id)
    service = None if step is None else store.service(step.service_id)
    if step is None or service is None or (step.origin, step.revision) != (TaskOrigin.UPDATE, service.revision):
        return ""
    config, decided_at = _get_update_config(service), committed_at.get(step.id, -inf)

    def is_awaited(task: Task) -> bool:
        node = store.node(task.node_id)
        is_steady = (
            node is not None and _is_usable(node) and committed_at.get(node.id, -inf) < decided_at - NODE_RETURN_LAG_S
        )
        return is_steady and task.is_on_node and task.desired < TaskState.REMOVE and task.id not in once_paused

    def is_recent_step(task: Task) -> bool:
        return (
            (task.origin, task.revision) == (TaskOrigin.UPDATE, step.revision)
            and task.is_live
            and not task.is_unreachable
            and committed_at.get(task.id, inf) <= decided_at
            and 0 <= step.created_at - task.created_at < OLD_TASK_STOP_TIMEOUT_S
            and not _repeats_interrupted_step(store, task)
        )

    def is_outdated(task: Task) -> bool:
        spec = store.spec_of(task)
        return spec is not None and evolve(spec.task, placement=service.spec.task.placement) != service.spec.task

    if config.order is not UpdateOrder.START_FIRST or not is_recent_step(step):
        return ""
    slots = [[task for task in map(store.task, ids) if task and is_awaited(task)] for ids in running if len(ids) > 1]
    extra = sum(any(map(is_recent_step, tasks)) and any(map(is_outdated, tasks)) for tasks in slots)
    if not 0 < config.parallelism < extra:
        return ""
    return f"an update of service {service.spec.name} runs {extra} extra tasks, but its parallelism is {config.parallelism}"


def _get_update_config(service: Service) -> UpdateConfig:
    status = service.update_status
    is_back = status is not None and status.state is UpdateState.ROLLBACK_STARTED
    return (service.spec.rollback if is_back else service.spec.update) or UpdateConfig()


def _is_usable(node: Node) -> bool:
    return node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE


def is_step_or_node_transition(event: Event) -> bool:
    """Return True if the event creates a step of an update or changes a node's state."""
    before, after = event.before, event.after
    if isinstance(after, Task):
        return before is None and after.origin is TaskOrigin.UPDATE
    return isinstance(before, Node) and isinstance(after, Node) and before.status.state is not after.status.state


def _repeats_interrupted_step(store: Store, step: Task) -> bool:
    """Return True if the step only restores an update's task that was stopped from outside, as by a reboot.

    A stopped task of an earlier revision counts only if it is the step's `previous_task` and has the same task spec.
    """

    def is_repeated(task: Task) -> bool:
        if task.revision == step.revision:
            return True
        old, new = store.spec_of(task), store.spec_of(step)
        is_named = step.reason is not None and step.reason.previous_task == task.id
        return is_named and old is not None and new is not None and old.task == new.task

    return any(
        (task.origin, task.slot) == (TaskOrigin.UPDATE, step.slot)
        and (step.slot or task.node_id == step.node_id)
        and task.status.state is TaskState.SHUTDOWN
        and task.has_reason(ReasonCode.RESTARTED)
        and is_repeated(task)
        for task in store.tasks_of_service(step.service_id)
    )


def find_early_stop(store: Store, old_task: Task, step: Task, pulled_image: str = "") -> str:
    """Return why the update had to keep `old_task` running when it created `step` to replace it, or "" if it did not.

    `old_task` is the task as it was before it was asked to stop. Only conditions that cannot change between the decision
    and its commit are checked, so a dependency counts as unmet only if none of its tasks has ever met it. `pulled_image`
    is the last image that was pulled for `old_task`, whose request a release may have replaced since.
    """
    spec, old_spec = store.spec_of(step), store.spec_of(old_task)
    if spec is None or old_spec is None or not old_task.is_up:
        return ""
    stopped = f"an update of service {spec.name} stopped healthy task {old_task.id}"
    if _must_prefetch(store, old_task, old_spec, spec):
        assert isinstance(spec.task.runtime, ContainerSpec)
        request, result = old_task.prefetch, old_task.status.prefetch
        is_requested = request is not None and request.image == spec.task.runtime.image
        is_pulled = result is not None and result.state is PrefetchState.PULLED
        is_answered = is_requested and (is_pulled or _is_leaving_full_node(store, old_task, step))
        if not is_answered and pulled_image != spec.task.runtime.image:
            return f"{stopped} before its node had image {spec.task.runtime.image}"
    for needed in spec.after:
        other = store.get_service_by_name(needed.service)
        if (
            other is not None
            and other.created_at < step.created_at
            and not other.is_run_waived  # a stack rollback ends the wait for a job without running it
            and not _was_ever_met(store, other.id, needed.condition)
        ):
            return f"{stopped} before its dependency {needed.service} was met"
    return ""


def _must_prefetch(store: Store, old_task: Task, old_spec: ServiceSpec, spec: ServiceSpec) -> bool:
    old, new, node = old_spec.task.runtime, spec.task.runtime, store.node(old_task.node_id)
    return (
        isinstance(old, ContainerSpec)
        and isinstance(new, ContainerSpec)
        and old.image != new.image
        and node is not None
        and node.status.state is NodeState.READY
        and node.status.since <= old_task.status.applied_at  # the node has not been away since the task last reported
        and not node.description.silent
        and not spec.task.placement.platforms
        and compile_constraints(spec.task.placement.constraints).matches(node)
        and all(other.description.version >= Feature.PREFETCH for other in store.nodes())
    )


def _is_leaving_full_node(store: Store, task: Task, step: Task) -> bool:
    """Return True if the task's node had no disk space for the image and accepts no new tasks, but another node does,
    and the successor `step` is not assigned to a node yet.
    """
    result = task.status.prefetch
    accepting = {node.id for node in store.nodes() if node.description.executors}
    is_out_of_space = result is not None and "no space" in result.error
    return is_out_of_space and bool(accepting) and task.node_id not in accepting and not step.node_id


def _was_ever_met(store: Store, service_id: ServiceId, condition: StartCondition) -> bool:
    """Return False if the service's stored tasks prove that it has never met the condition."""
    tasks = store.tasks_of_service(service_id)
    if not tasks or any(task.origin is not TaskOrigin.CREATED or task.job_iteration for task in tasks):
        return True  # earlier tasks may have been deleted
    if condition is StartCondition.COMPLETED:
        return any(task.status.state is TaskState.COMPLETE for task in tasks)
    return any(task.status.state >= TaskState.RUNNING for task in tasks)


@define
class EarlyStopChecker:
    """A checker that pairs each task that an update stops with the step that replaces it."""

    _stopped: Task | None = None
    """The healthy task that the latest event asked to stop, as it was before."""
    _started_at: dict[tuple[TaskId, int], float] = field(factory=dict)
    """For each task and the term in which the store first showed it as running, the time of that on the leader's clock."""
    _pulled_images: dict[TaskId, str] = field(factory=dict)

    def check_event(self, store: Store, event: Event, term: int = 0, now: float = -inf) -> str:
        """Return the violation that this event completes, or "" if there is none.

        `now` is the time on the clock of the leader of `term`, which also dates its steps. A later leader has seen every
        start of an earlier term.
        """
        before, after, stopped = event.before, event.after, self._stopped
        self._stopped = None
        if not isinstance(after, Task):
            return ""
        if isinstance(before, Task):
            if after.is_up and not before.is_up:
                self._started_at[after.id, term] = now
            request, result = after.prefetch, after.status.prefetch
            if request and result and (result.id, result.state) == (request.id, PrefetchState.PULLED):
                self._pulled_images[after.id] = request.image
            self._stopped = before if before.is_up and not after.is_live else None
            return ""
        if stopped is None or after.origin is not TaskOrigin.UPDATE or stopped.service_id != after.service_id:
            return ""
        if self._started_at.pop((stopped.id, term), -inf) > after.created_at:
            return ""  # the task was still starting when the update decided to replace it
        # All tasks of a global service have slot 0, so the node tells them apart.
        is_successor = stopped.slot == after.slot and (after.slot != 0 or stopped.node_id == after.node_id)
        return find_early_stop(store, stopped, after, self._pulled_images.pop(stopped.id, "")) if is_successor else ""
