"""How far a run of a job is, and how it ended. Pure, from the job's task records."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import frozen

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import NEVER, Node, Service, Task
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.services.jobs import SlotProgress, progress_of
from swarm.plan.services.keys import slot_id_of
from swarm.plan.services.restart import end_text, ended_at
from swarm.plan.services.slots import slot_of


@frozen
class RunVerdict:
    """A run's slots, or its nodes, by what became of them."""

    done: int
    total: int
    lost: int = 0
    """Those that have failed for good. The others go on."""
    away: tuple[NodeId, ...] = ()
    """Nodes of which nothing is decided, and on which nothing goes on. Only a global job waits for them."""
    failed: Task | None = None
    """The first task that made one of them fail."""
    last_end: Instant = NEVER
    """When the last of its tasks ended that have."""
    left_out: tuple[NodeId, ...] = ()
    """Nodes that would be `away`, and do not count: a job without a schedule has no next run until which it could wait. They
    count again when they are back, as new nodes do."""

    @property
    def left(self) -> int:
        """Slots of which nothing is decided yet. Each ends with a task's end at the earliest."""
        return max(0, self.total - self.done - self.lost)

    @property
    def has_completed(self) -> bool:
        """Whether everything that was asked for is done."""
        return self.done >= self.total

    @property
    def failure(self) -> str:
        """How it failed, in words; empty if it has not. The run cannot complete any more."""
        return "" if self.failed is None else end_text(self.failed)


def verdict_of(view: StoreView, service: Service, iteration: int | None = None) -> RunVerdict:
    """The verdict on a run of the job; on the present one unless another is named."""
    iteration = service.job_iteration if iteration is None else iteration
    done = active = lost = 0
    failed: Task | None = None
    last_end = NEVER
    is_global, away = isinstance(service.spec.mode, GlobalJob), list[NodeId]()
    for tasks in _by_slot(view, service, iteration):
        progress = progress_of(slot_of(service.id, slot_id_of(tasks[0]), tasks))
        if is_global and progress is SlotProgress.FREE:
            continue  # its node was drained, or no longer meets the constraints
        done += progress is SlotProgress.DONE
        last_end = max([last_end, *(ended_at(task) for task in tasks if task.status.state.is_terminal)])
        if progress is SlotProgress.FAILED:
            lost += 1
            failed = failed or tasks[-1]
        elif progress is not SlotProgress.DONE:
            active += 1
            node = view.node(tasks[0].node_id) if is_global else None
            if node is not None and _is_away(node, tasks):
                away.append(node.id)
    left_out = list[NodeId]()
    if service.spec.schedule is None and done + active + lost > len(away):  # a run on no node has done nothing
        left_out, away, active = away, [], active - len(away)
    # A job on every node has as many parts as it got tasks, and one at least: they are made together.
    mode = service.spec.mode
    total = mode.total_completions if isinstance(mode, ReplicatedJob) else max(1, done + active + lost)
    return RunVerdict(done, total, lost, tuple(away), failed, last_end, tuple(left_out))


def _is_away(node: Node, tasks: Iterable[Task]) -> bool:
    """Whether the node is lost, or paused with a task that would have to be tried again."""
    if node.status.state is NodeState.DOWN:
        return True
    return node.spec.availability is Availability.PAUSE and all(
        task.status.state.is_terminal or task.desired is TaskState.READY for task in tasks
    )


def _by_slot(view: StoreView, service: Service, iteration: int) -> Iterable[list[Task]]:
    """The run's tasks in each slot, or on each node, oldest first."""
    if isinstance(service.spec.mode, GlobalJob):
        on_nodes: dict[str, list[Task]] = {}
        for task in view.tasks_of_service(service.id):
            if task.job_iteration == iteration:
                on_nodes.setdefault(task.node_id, []).append(task)
        yield from on_nodes.values()
        return
    slots = view.slots_of_service(service.id)
    wanted = service.spec.mode.total_completions if isinstance(service.spec.mode, ReplicatedJob) else len(slots)
    for tasks in [tasks for number, tasks in slots.items() if int(number) < wanted]:  # it may have been more
        if found := [task for task in tasks if task.job_iteration == iteration]:
            yield found
