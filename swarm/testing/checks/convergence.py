"""Checks whether every service, job, node and task has converged to its declared state, using only the stored objects.

Each task must either run or wait for a valid reason. A lack of free capacity is verified with `capacity.py` rather than
taken from the scheduler.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TypeAlias

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.objects import Node, Service, Task, TaskStatus
from swarm.model.released_facts import has_timed_out
from swarm.model.specs import Global, GlobalJob, Replicated, ReplicatedJob, TaskSpec
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.store import Store
from swarm.testing.checks.capacity import fits_on_node, meets_constraints
from swarm.testing.executor import DEFAULT_RUNTIME_KIND

WaitExemption: TypeAlias = Callable[[Task], bool]
"""A predicate that returns True if a task that has not started has a valid reason to wait, other than a lack of capacity."""


def find_convergence_problem(
    store: Store,
    running: dict[str, set[str]],
    kinds: Collection[str] = (DEFAULT_RUNTIME_KIND,),
    excuses: Collection[WaitExemption] = (),
) -> str:
    """Return why the cluster does not match its declared state yet, or "" if it does.

    `running` maps each node ID to the IDs of the tasks running on that node. `kinds` lists the runtimes that `running`
    covers.
    """
    for node in store.nodes():
        problem = _find_node_problem(node)
        if problem:
            return problem
    for service in store.services():
        problem = find_service_problem(store, service, excuses)
        if problem:
            return f"{service.spec.name}: {problem}"
    expected: dict[str, set[str]] = {node: set() for node in running}
    for task in store.tasks():
        if store.service(task.service_id) is None:
            return f"task {task.id} belongs to no service (desired {task.desired.name}, {task.status.state.name})"
        if task.status.state is TaskState.RUNNING and _has_runtime_kind(store, task, kinds):
            expected.setdefault(task.node_id, set()).add(task.id)
    for node_id, ids in running.items():
        if ids != expected[node_id]:
            return (
                f"node {node_id} runs the unexpected tasks {sorted(ids - expected[node_id])} and is missing the "
                f"tasks {sorted(expected[node_id] - ids)}"
            )
    return ""


def _has_runtime_kind(store: Store, task: Task, kinds: Collection[str]) -> bool:
    """Return True if the task's runtime is one of `kinds`. Other executors do not report their running tasks to this check."""
    spec = _get_task_spec(store, task)
    return spec is None or spec.runtime_kind in kinds


def _find_node_problem(node: Node) -> str:
    name = node.description.hostname or node.id
    if node.status.state is not NodeState.READY:
        return f"node {name} is {node.status.state.name}"
    if node.role is not node.spec.desired_role:
        return f"node {name} has the role {node.role.name}, but its desired role is {node.spec.desired_role.name}"
    if (node.manager is not None) != bool(node.role):
        return f"node {name} has the role {node.role.name}, but its manager status is {node.manager}"
    return ""


def find_service_problem(
    store: Store, service: Service, excuses: Collection[WaitExemption] = (), *, allows_completed_surplus: bool = False
) -> str:
    """Return why a service does not match its declared state yet, or "" if it does.

    For global services and global jobs, a paused node keeps its existing task but does not get a new one.
    `allows_completed_surplus` accepts completed slots that have yet to be removed after the service was scaled down.
    """
    tasks = [task for task in store.tasks_of_service(service.id) if task.is_live]
    under_way = [task for task in tasks if task.status.state < TaskState.COMPLETE]
    waiting = [task for task in under_way if _has_reason_to_wait(store, task, excuses)]
    eligible_nodes = {
        node.id
        for node in store.nodes()
        if node.spec.availability is not Availability.DRAIN
        and meets_constraints(node, service.spec.task.placement.constraints)
    }
    paused = {node.id for node in store.nodes() if node.spec.availability is Availability.PAUSE}
    unplaced = {task.slot for task in under_way if task in waiting or _has_nowhere_to_go(store, task, excuses)}
    misplaced = [task.id for task in under_way if task.node_id not in eligible_nodes and task.slot not in unplaced]
    if misplaced:
        return f"tasks {misplaced} violate the placement constraints, or are unassigned without a valid reason"
    if isinstance(service.spec.mode, ReplicatedJob | GlobalJob):
        return _find_job_problem(store, service, waiting, len(under_way), eligible_nodes - paused)
    running = [task for task in tasks if task.status.state is TaskState.RUNNING]
    summary = f"{len(running)} tasks running, {len(waiting)} waiting for capacity, {len(tasks)} live"
    newest = {task.slot or task.node_id: task for task in store.tasks_of_service(service.id)}.values()
    completed = [task for task in newest if task.has_completed]
    if isinstance(service.spec.mode, Replicated):
        slots = {task.slot for task in (*tasks, *completed)}
        required = {task.slot for task in tasks} if allows_completed_surplus else slots
        if not len(required) <= service.spec.mode.replicas <= len(slots):
            return f"{summary} in {len(slots)} slots; expected {service.spec.mode.replicas} slots"
    elif (
        actual_nodes := ({task.node_id for task in tasks} | ({it.node_id for it in completed} & eligible_nodes))
        - paused
    ) != eligible_nodes - paused:
        return f"{summary} on nodes {sorted(actual_nodes)}; expected nodes {sorted(eligible_nodes - paused)}"
    if len(running) + len(waiting) != len(tasks):
        return summary
    if waiting:
        return ""  # An update cannot continue without capacity for its next step.
    if len(running) != len(
        {(task.slot, task.node_id if isinstance(service.spec.mode, Global) else "") for task in running}
    ):
        return f"{summary}; some tasks share a slot"
    replaceable = [task for task in running if isinstance(service.spec.mode, Replicated) or task.node_id not in paused]
    outdated = [task.id for task in replaceable if _is_outdated(store, task, service.spec.task)]
    if outdated and _is_update_excused(service, replaceable[0], excuses):
        return ""
    if outdated and (service.update_status is None or service.update_status.state.name in ("UPDATING", "COMPLETED")):
        return f"{len(outdated)} tasks still run an older revision"
    return ""


def _is_update_excused(service: Service, task: Task, excuses: Collection[WaitExemption]) -> bool:
    """Return True if the service's update waits for a dependency that would also hold back the successor of `task`."""
    waits_for = "" if service.update_status is None else service.update_status.waits_for
    successor = evolve(task, revision=service.revision, status=TaskStatus(TaskState.READY), waits_for=waits_for)
    return bool(waits_for) and any(excuse(successor) for excuse in excuses)


def _find_job_problem(
    store: Store, service: Service, waiting: list[Task], active_count: int, eligible_nodes: set[NodeId]
) -> str:
    is_idle = service.is_dormant and not service.active_iterations  # a run continues when its schedule is removed
    if is_idle or (service.spec.schedule is not None and not service.last_execution):
        return f"{active_count} tasks are active although nobody has started a run" if active_count else ""
    if any(run.number == service.job_iteration + 1 and has_timed_out(run) for run in service.runs):
        return f"{active_count} tasks are still active after the time limit" if active_count else ""
    completed = [
        task
        for task in store.tasks_of_service(service.id)
        if task.job_iteration == service.job_iteration and task.status.state is TaskState.COMPLETE
    ]
    if isinstance(service.spec.mode, ReplicatedJob):
        done, total = len({task.slot for task in completed}), service.spec.mode.total_completions
        if active_count != len(waiting) or (done != total and not waiting):
            return (
                f"the job has completed {done} of {total} tasks; {active_count} tasks are active, of which "
                f"{len(waiting)} are waiting for capacity"
            )
        return ""
    if service.job_iteration not in service.active_iterations:  # nodes that join later wait for the next scheduled run
        return f"{active_count} tasks are still active after their job run finished" if active_count else ""
    missing = eligible_nodes - {task.node_id for task in (*completed, *waiting)}
    return f"the job has not completed on nodes {sorted(missing)}" if missing else ""


def _has_reason_to_wait(store: Store, task: Task, excuses: Collection[WaitExemption]) -> bool:
    """Return True if the task is exempt from starting, or is waiting for a node while no node has capacity for it."""
    if task.status.state < TaskState.RUNNING and any(excuse(task) for excuse in excuses):
        return True
    return task.status.state <= TaskState.PENDING and not any(fits_on_node(store, task, node) for node in store.nodes())


def _has_nowhere_to_go(store: Store, task: Task, excuses: Collection[WaitExemption]) -> bool:
    """Return True if an at-most-one task runs on a drained node, and no replacement could start elsewhere.

    Other tasks get a pending replacement, which is checked instead. This one gets none until its volumes have moved.
    """
    spec, node = store.spec_of(task), store.node(task.node_id)
    if spec is None or node is None or not (spec.at_most_one and task.is_up and isinstance(spec.mode, Replicated)):
        return False
    replacement = Task(task.id, task.service_id, task.revision, task.slot)
    is_drained = node.spec.availability is Availability.DRAIN and not node.spec.stops_stuck
    return is_drained and _has_reason_to_wait(store, replacement, excuses)


def _is_outdated(store: Store, task: Task, wanted: TaskSpec) -> bool:
    """Return True if the task must be replaced. New constraints do not require that; they are checked separately."""
    spec, constraints = _get_task_spec(store, task), wanted.placement.constraints
    return spec is None or evolve(spec, placement=evolve(spec.placement, constraints=constraints)) != wanted


def _get_task_spec(store: Store, task: Task) -> TaskSpec | None:
    spec = store.spec_of(task)
    return None if spec is None else spec.task
