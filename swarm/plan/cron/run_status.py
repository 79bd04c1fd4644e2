"""Computes the progress and outcome of a job run from the job's task records. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable

from swarm.classes import frozen
from swarm.model.cron.runs import RunState
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import NEVER, Node, Service, Task
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.requirements import build_requirements
from swarm.plan.services.eligible import should_run_on_node
from swarm.plan.services.jobs import SlotProgress, get_slot_progress
from swarm.plan.services.keys import get_slot_id
from swarm.plan.services.restart import describe_termination, get_end_time
from swarm.plan.services.slots import build_slot


@frozen
class JobRunOutcome:
    """The slots of a job run, or the nodes of a global job's run, counted by outcome."""

    done: int
    total: int
    lost: int = 0
    """The number of slots that have failed permanently. The other slots continue."""
    away: tuple[NodeId, ...] = ()
    """The lost or paused nodes whose task has no outcome yet and is making no progress. Only the run of a global job
    waits for such nodes.
    """
    failed: Task | None = None
    """The task that caused the first slot failure."""
    last_end: Instant = NEVER
    """The time at which the most recently terminated task of the run ended."""
    left_out: tuple[NodeId, ...] = ()
    """The lost or paused nodes that the run does not wait for, although they would otherwise be listed in `away`.

    A job without a schedule has no next run that would end the wait, so it ignores these nodes. A scheduled job
    ignores the nodes that its previous run has already missed. A node that returns is counted again, like a new node.
    """

    @property
    def left(self) -> int:
        """The number of slots that have no outcome yet. In each of these slots, at least one more task must terminate."""
        return max(0, self.total - self.done - self.lost)

    @property
    def has_completed(self) -> bool:
        """Whether all required completions have been reached."""
        return self.done >= self.total

    @property
    def failure(self) -> str:
        """A description of the failure that prevents the run from completing, or an empty string if there is none."""
        return "" if self.failed is None else describe_termination(self.failed)


def evaluate_run(view: StoreView, service: Service, iteration: int | None = None) -> JobRunOutcome:
    """Return the status of the job run `iteration`, by default the current one."""
    iteration = service.job_iteration if iteration is None else iteration
    done = active = lost = 0
    failed: Task | None = None
    last_end = NEVER
    is_global, away = isinstance(service.spec.mode, GlobalJob), list[NodeId]()
    covered_nodes: set[NodeId] = set()
    for tasks in _group_run_tasks(view, service, iteration):
        progress = get_slot_progress(build_slot(service.id, get_slot_id(tasks[0]), tasks))
        if is_global and progress is SlotProgress.FREE:
            continue  # its node was drained, or no longer meets the constraints
        covered_nodes.add(tasks[0].node_id)
        done += progress is SlotProgress.DONE
        last_end = max([last_end, *(get_end_time(task) for task in tasks if task.status.state.is_terminal)])
        if progress is SlotProgress.FAILED:
            lost += 1
            failed = failed or tasks[-1]
        elif progress is not SlotProgress.DONE:
            active += 1
            node = view.node(tasks[0].node_id) if is_global else None
            if node is not None and _is_node_unavailable_for_run(node, tasks):
                away.append(node.id)
    left_out = list[NodeId]()
    excused = set(away) if service.spec.schedule is None else set()
    if is_global and any(run.number == iteration + 1 and run.is_open for run in service.runs):
        # A node that is not ready gets no task, so the tasks alone would make the run look complete.
        missing = _list_nodes_without_task(view, service, covered_nodes)
        unavailable = [node.id for node in missing if _is_node_unavailable_for_run(node, ())]
        away += unavailable
        if service.spec.schedule is None:
            active += len(unavailable)
            excused.update(unavailable)
        else:
            active += len(missing)
            excused = _get_previously_missed_nodes(service).intersection(unavailable)
    if done + active + lost > len(excused):  # if every node is away, the run is not done
        left_out = [id for id in away if id in excused]
        away, active = [id for id in away if id not in excused], active - len(left_out)
    # A global job's total is the number of nodes that have a task or are waited for, and at least one.
    mode = service.spec.mode
    total = mode.total_completions if isinstance(mode, ReplicatedJob) else max(1, done + active + lost)
    return JobRunOutcome(done, total, lost, tuple(away), failed, last_end, tuple(left_out))


def _list_nodes_without_task(view: StoreView, job: Service, covered_nodes: Container[NodeId]) -> list[Node]:
    """Return the nodes that should run the global job, but are not among `covered_nodes`."""
    requirements = build_requirements(job.spec, view.networks, view.images, view.files, view.gpus)
    return [node for node in view.nodes() if node.id not in covered_nodes and should_run_on_node(requirements, node)]


def _get_previously_missed_nodes(job: Service) -> set[NodeId]:
    """Return the nodes that the job's latest completed or failed run has missed."""
    finished = [run for run in job.runs if run.state in (RunState.COMPLETED, RunState.FAILED)]
    return set(finished[-1].missed_nodes) if finished else set()


def _is_node_unavailable_for_run(node: Node, tasks: Iterable[Task]) -> bool:
    """Return True if the node is down, or is paused and a task would have to be started on it."""
    if node.status.state is NodeState.DOWN:
        return True
    return node.spec.availability is Availability.PAUSE and all(
        task.status.state.is_terminal or task.desired is TaskState.READY for task in tasks
    )


def _group_run_tasks(view: StoreView, service: Service, iteration: int) -> Iterable[list[Task]]:
    """Yield the run's tasks for each slot, or for each node of a global job, oldest first."""
    if isinstance(service.spec.mode, GlobalJob):
        on_nodes: dict[str, list[Task]] = {}
        for task in view.tasks_of_service(service.id):
            if task.job_iteration == iteration:
                on_nodes.setdefault(task.node_id, []).append(task)
        yield from on_nodes.values()
        return
    slots = view.slots_of_service(service.id)
    slot_count = service.spec.mode.total_completions if isinstance(service.spec.mode, ReplicatedJob) else len(slots)
    for tasks in [
        tasks for number, tasks in slots.items() if int(number) < slot_count
    ]:  # the job may have had more slots earlier
        if run_tasks := [task for task in tasks if task.job_iteration == iteration]:
            yield run_tasks
