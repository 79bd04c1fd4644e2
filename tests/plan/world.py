"""Provides a small test world for the orchestrators: a real store, the real planners, and simulated agents.

The agents advance in steps. `agents()` lets every reachable node move each of its tasks one step. `run()` alternates
planning, placement and agent steps until nothing changes at the current time. `pass_time()` advances the clock from one
planner wakeup to the next. IDs are short and sequential to keep scenarios readable. Every commit is checked against the
invariants in `orch_invariants`.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from attrs import evolve

from swarm.model.changes import Advance, Assign, Change, Create, Delete, Kind, Transaction, Update
from swarm.model.events import Event
from swarm.model.features import VERSION
from swarm.model.ids import ClusterId, IdGenerator, Instant, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import NEVER, Cluster, ClusterFile, Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.prefetch import PrefetchResult, PrefetchState
from swarm.model.reports.progress import ServiceProgress
from swarm.model.specs import (
    ClusterSettings,
    FileReference,
    NodeDescription,
    NodeSpec,
    ProcessSpec,
    Replicated,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.specs.services import is_job
from swarm.model.states import Availability, FileKind, NodeState, TaskState, UpdateState
from swarm.model.store.store import Store
from swarm.plan.base import Planner
from swarm.plan.cron.planner import RunsPlanner
from swarm.plan.nodes.assignments import to_assigned_task
from swarm.plan.nodes.removal import build_node_removal
from swarm.plan.progress.progress import compute_service_progress
from swarm.plan.reap import Reaper
from swarm.plan.requests.services import rollback_service, update_service
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.global_services import GlobalPlanner
from swarm.plan.services.jobs import JobsPlanner
from swarm.plan.services.prefetch import find_unanswered_request
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.slices import run_to_completion
from swarm.plan.start_order.planner import StartOrderPlanner
from swarm.plan.what_if.dry_run import DryRun
from swarm.plan.what_if.service_preview import PlannedStep, preview_service_change
from tests.plan.invariants import Author, AuthorRecordingPlanner, check

NOON = Instant(1_000_000.0)
FAST = RestartPolicy(delay_s=5.0)


class CountingIds:
    """A generator of sequential IDs: t1, t2, and so on."""

    def __init__(self, prefix: str = "t") -> None:
        self._numbers = itertools.count(1)
        self._prefix = prefix

    def new(self) -> str:
        return f"{self._prefix}{next(self._numbers)}"


def planners() -> list[Planner[Any]]:
    return [ReplicatedPlanner(), GlobalPlanner(), JobsPlanner(), Reaper(), StartOrderPlanner(), RunsPlanner()]


def spec(
    name: str = "web",
    replicas: int = 1,
    *,
    version: str = "1",
    mode: ServiceMode | None = None,
    restart: RestartPolicy = FAST,
    update: UpdateConfig | None = None,
    rollback: UpdateConfig | None = None,
    **task: Any,
) -> ServiceSpec:
    """Build the spec of a process service. Changing `version` makes the service's tasks out of date."""
    return ServiceSpec(
        name,
        TaskSpec(ProcessSpec(("server", version)), restart=restart, **task),
        mode=mode if mode is not None else Replicated(replicas),
        update=update,
        rollback=rollback,
    )


class World:
    """A simulated cluster with a real store and real planners. See the module docstring."""

    def __init__(
        self, nodes: str = "", *, settings: ClusterSettings | None = None, all: Sequence[Planner[Any]] = ()
    ) -> None:
        self.broken: set[str] = set()
        """The programs (the `version` of a spec) whose tasks fail at startup."""
        self.refused: set[str] = set()
        """The programs that every node rejects."""
        self.slow: set[str] = set()
        """The images whose prefetch does not finish."""
        self.finishing: set[str] = set()
        """The programs that complete as soon as they run."""
        self.hanging: set[str] = set()
        """The programs whose tasks are starting until the test reports something else."""
        self.stubborn: set[TaskId] = set()
        """The tasks that ignore requests to stop."""
        self.silent: set[NodeId] = set()
        """The nodes that neither receive assignments nor report status."""
        self.lasting = False
        """Whether job tasks keep running until the test reports their exit."""
        self.full: set[NodeId] = set()
        """The nodes that accept no more tasks and have no disk space for a new image."""
        self.scheduled = any(planner.name == "scheduler" for planner in all)
        """Whether the real scheduler places tasks, in which case `place` does nothing."""
        self.checks: list[Callable[[World, Event], None]] = []
        self._service_ids = CountingIds("s")
        self._late_ids = CountingIds("late")
        self._author = Author()
        signed: list[Planner[Any]] = [
            AuthorRecordingPlanner(planner, self._author) for planner in list(all) or planners()
        ]
        self.rehearsal = DryRun(Store(), signed, NOON, CountingIds())
        self.rehearsal.listener = self._seen
        self.commit(Create(Cluster(ClusterId("c"), settings or ClusterSettings())))
        for name in nodes.split():
            self.add_node(name)

    # --- reading ---------------------------------------------------------------------------------------------------
    @property
    def store(self) -> Store:
        return self.rehearsal.store

    @property
    def now(self) -> Instant:
        return self.rehearsal.now

    def service(self, name: str = "web") -> Service:
        found = self.store.get_service_by_name(name)
        assert found is not None, f"no service {name}"
        return found

    def task(self, id: str) -> Task:
        found = self.store.task(TaskId(id))
        assert found is not None, f"no task {id}"
        return found

    def tasks(self, name: str = "web") -> list[Task]:
        return list(self.store.tasks_of_service(self.service(name).id))

    def live(self, name: str = "web") -> list[Task]:
        return [task for task in self.tasks(name) if task.is_live]

    def running(self, name: str = "web") -> list[Task]:
        return [task for task in self.live(name) if task.status.state is TaskState.RUNNING]

    def by_slot(self, name: str = "web") -> dict[int, list[str]]:
        """Return the IDs of the live tasks in each slot."""
        slots: dict[int, list[str]] = {}
        for task in self.live(name):
            slots.setdefault(task.slot, []).append(task.id)
        return slots

    def program(self, task: Task) -> str:
        found = self.store.spec_of(task)
        assert found is not None
        runtime = found.task.runtime
        return runtime.command[1] if isinstance(runtime, ProcessSpec) else runtime.image

    def programs(self, name: str = "web") -> list[str]:
        """Return the versions of the running tasks, ordered by slot."""
        return [self.program(task) for task in sorted(self.running(name), key=lambda task: (task.slot, task.node_id))]

    def update_state(self, name: str = "web") -> UpdateState | None:
        status = self.service(name).update_status
        return status.state if status else None

    # --- changing --------------------------------------------------------------------------------------------------
    def commit(self, *changes: Change) -> None:
        self._author.name = ""
        results, _ = self.rehearsal.commit([tuple(changes)])
        assert results == [None], results

    def add_node(self, name: str, state: NodeState = NodeState.READY, **description: Any) -> None:
        labels = description.pop("labels", {})
        node = Node(
            NodeId(name),
            NodeSpec(labels=labels),
            description=NodeDescription(
                hostname=name, **{"executors": ("process",), "version": VERSION, **description}
            ),
            status=NodeStatus(state, since=self.now),
        )
        self.commit(Create(node))

    def set_node(
        self,
        name: str,
        *,
        state: NodeState | None = None,
        availability: Availability | None = None,
        stops_stuck: bool = False,
    ) -> None:
        node = self.store.node(NodeId(name))
        assert node is not None
        if state is not None:
            node = evolve(node, status=NodeStatus(state, since=self.now))
            (self.silent.discard if state is NodeState.READY else self.silent.add)(node.id)
        if availability is not None:
            node = evolve(node, spec=evolve(node.spec, availability=availability, stops_stuck=stops_stuck))
        self.commit(Update(node))

    def label_node(self, name: str, **labels: str) -> None:
        node = self.store.node(NodeId(name))
        assert node is not None
        self.commit(Update(evolve(node, spec=evolve(node.spec, labels=labels))))

    def remove_node(self, name: str, end: TaskState = TaskState.ORPHANED) -> None:
        """Remove the node's record and put its tasks in the state `end`: ORPHANED as for `swarm node rm`, or SHUTDOWN
        as for `swarm leave`.
        """
        node, cluster = self.store.node(NodeId(name)), self.store.cluster
        assert node is not None and cluster is not None
        self.silent.add(NodeId(name))
        self.commit(*build_node_removal(self.store, cluster, node, self.now, "its node was removed", end))

    def create(self, declared: ServiceSpec) -> ServiceId:
        id = ServiceId(self._service_ids.new())
        began = self.now if is_job(declared) and declared.schedule is None else NEVER
        self.commit(
            Create(Service(id, declared, created_at=self.now, last_execution=began)),
            Create(Revision(id, RevisionNumber(1), declared, created_at=self.now)),
        )
        return id

    def declare(self, declared: ServiceSpec) -> None:
        """Update the service to this spec, as a user's request would."""
        service = self.service(declared.name)
        self.commit(*update_service(self.store, service.id, service.version, declared, NodeId("m"), self.now))

    def scale(self, replicas: int, name: str = "web") -> None:
        self.declare(evolve(self.service(name).spec, mode=Replicated(replicas)))

    def roll_back(self, name: str = "web") -> None:
        """Roll the service back, as a user's request would."""
        _, group = rollback_service(self.store, name, None, NodeId("m"), self.now)
        self.commit(*group)

    def write_secret(self, name: str = "key") -> FileReference:
        """Create the next version of a secret, and return a reference to it."""
        number = self.store.files.compute_next_number(FileKind.SECRET, name)
        self.commit(Create(ClusterFile(FileKind.SECRET, name, number, b"%d" % number, created_at=self.now)))
        return FileReference(FileKind.SECRET, name, number)

    def rotate(self, name: str = "web") -> None:
        """Create the next version of the secret `key`, and make it the only file that the service's tasks use."""
        declared = self.service(name).spec
        self.declare(evolve(declared, task=evolve(declared.task, files=(self.write_secret(),))))

    def secrets(self, name: str = "key") -> list[int]:
        """Return the remaining versions of the secret."""
        return [file.number for file in self.store.files.get_versions(FileKind.SECRET, name)]

    def remove(self, name: str = "web") -> None:
        self.commit(Delete(Kind.SERVICE, self.service(name).id))

    def write(self, service: Service) -> None:
        """Store a service that a request has modified."""
        self.commit(Update(service))

    def touch(self, name: str = "web") -> None:
        """Write the service without changing its spec."""
        self.commit(Update(evolve(self.service(name), updated_at=self.now)))

    def report(self, id: str, state: TaskState, **status: Any) -> None:
        """Commit a task status, as the dispatcher would."""
        self.commit(Advance(TaskId(id), status=TaskStatus(state, at=self.now, applied_at=self.now, **status)))

    def answer_prefetch(self, id: str, error: str = "") -> None:
        """Report that the task's node has pulled the requested image, or has failed to with `error`."""
        task = self.task(id)
        assert task.prefetch is not None
        result = PrefetchResult(task.prefetch.id, PrefetchState.FAILED if error else PrefetchState.PULLED, error)
        self.commit(Advance(task.id, status=evolve(task.status, applied_at=self.now, prefetch=result)))

    def new_leader(self) -> None:
        self.rehearsal.restart_planners()

    # --- running ---
    def settle(self) -> None:
        """Run the planners until they make no more changes, without simulating placement or agents."""
        self.rehearsal.settle()

    def place(self) -> bool:
        """Assign each pending task to the eligible node with the fewest tasks. Return True if anything changed."""
        placed = False
        if self.scheduled:
            return False
        for task in list(self.store.pending_tasks()):
            if not task.is_live:
                self.report(task.id, TaskState.SHUTDOWN)
                placed = True
                continue
            nodes = [node for node in self.store.nodes() if self._takes(node, task)]
            if not nodes:
                error = "no suitable node"
                if task.status.error != error:
                    self.report(task.id, TaskState.PENDING, error=error)
                    placed = True
                continue
            node = min(nodes, key=lambda node: (self.store.get_node_usage(node.id).active_tasks, node.id))
            status = TaskStatus(TaskState.ASSIGNED, at=self.now, applied_at=self.now)
            reason = TaskReason(ReasonCode.PLACED, f"placed on {node.id}")
            self.commit(Assign(task.id, task.version, node.id, status, reason=reason))
            placed = True
        return placed

    def _takes(self, node: Node, task: Task) -> bool:
        ready = node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
        return ready and node.id not in self.full and task.node_id in ("", node.id)

    def agents(self) -> bool:
        """Advance each task on a reachable node by one step. Return True if any task advanced."""
        moved = False
        for task in list(self.store.tasks()):
            if not task.node_id or task.node_id in self.silent or task.status.state.is_terminal:
                continue
            if self.scheduled and task.status.state < TaskState.ASSIGNED:
                continue  # The task has not been sent to its node yet.
            request = find_unanswered_request(task)
            if request is not None and request.image not in self.slow:
                no_space = "failed to register layer: no space left on device" if task.node_id in self.full else ""
                self.answer_prefetch(task.id, "no such image" if request.image in self.refused else no_space)
                moved = True
                continue
            state = self._step(to_assigned_task(task))
            if state is not None and state is not task.status.state:
                error, code = ("exit code 1", 1) if state is TaskState.FAILED else ("", None)
                self.report(
                    task.id, state, error="no such image" if state is TaskState.REJECTED else error, exit_code=code
                )
                moved = True
        return moved

    def _step(self, task: Task) -> TaskState | None:
        if task.desired > TaskState.COMPLETE:
            return None if task.id in self.stubborn else TaskState.SHUTDOWN
        if task.status.state < TaskState.READY:
            return TaskState.REJECTED if self.refused and self.program(task) in self.refused else TaskState.READY
        if task.desired is TaskState.READY:
            return None
        if self.program(task) in self.broken and task.status.state is not TaskState.RUNNING:
            return TaskState.FAILED
        if self.hanging and self.program(task) in self.hanging and task.status.state is not TaskState.RUNNING:
            return TaskState.STARTING
        if self.program(task) in self.finishing and task.status.state is TaskState.RUNNING:
            return TaskState.COMPLETE
        if task.desired is TaskState.COMPLETE and task.status.state is TaskState.RUNNING:
            return None if self.lasting else TaskState.COMPLETE
        return TaskState.RUNNING

    def run_only(self, id: str) -> None:
        """Bring one task to RUNNING while the other agents lag behind, and let the planners settle."""
        for state in (TaskState.READY, TaskState.RUNNING):
            self.report(id, state)
            self.settle()

    def run(self) -> None:
        """Run the planners, placement and agents until nothing changes at the current time."""
        for _ in range(200):
            self.settle()
            if not (self.place() | self.agents()):
                return
        raise AssertionError("the world finds no rest")

    def pass_time(self, seconds: float, *, until: Callable[[], bool] | None = None) -> None:
        """Advance the clock from one planner wakeup to the next, calling `run` at each."""
        end = Instant(self.now + seconds)
        while True:
            self.run()
            if until is not None and until():
                return
            wake = self.rehearsal.get_next_wakeup()
            if wake is None or wake > end:
                self.rehearsal.now = end
                self.run()
                return
            self.rehearsal.now = max(self.now, wake)

    def plan_late(self, steps: int) -> None:
        """Plan now, but commit only after the scheduler and the agents have advanced. This simulates changes that race
        with a plan.
        """
        groups = self._planned_anew()
        self.place()
        for _ in range(steps):
            self.agents()
        for group in groups:
            self._author.name = ""
            self.rehearsal.commit([group])

    def _planned_anew(self) -> list[Transaction]:
        groups: list[Transaction] = []
        for planner in planners():
            memory, keys = planner.start(self.store)
            groups += planner.plan(self.store, list(keys), memory, self.now, self._late_ids).groups
        return groups

    def _seen(self, events: Iterable[Event]) -> None:
        for event in events:
            check(self.store, event, self._author.name)
            for look in self.checks:
                look(self, event)


def make_running_world(replicas: int = 4, nodes: str = "a b", **fields: object) -> World:
    """Return a world in which the service `web` is running."""
    world = World(nodes)
    world.create(spec(replicas=replicas, **fields))  # type: ignore[arg-type]
    world.run()
    assert len(world.running()) == replicas
    return world


def list_remaining_changes(world: World, all: Sequence[Planner[Any]] = ()) -> list[Transaction]:
    """Return the transactions that fresh planners would still propose. The list must be empty once the world has settled."""
    groups: list[Transaction] = []
    for planner in list(all) or [*planners(), *([Scheduler()] if world.scheduled else [])]:
        memory, keys = planner.start(world.store)
        groups += planner.plan(world.store, list(keys), memory, world.now, CountingIds("x")).groups
    return groups


def service_progress(store: Store, service_id: ServiceId, now: Instant) -> ServiceProgress:
    return run_to_completion(compute_service_progress(store, service_id, now))


def preview(store: Store, new_spec: ServiceSpec, now: Instant, ids: IdGenerator) -> list[PlannedStep]:
    return run_to_completion(preview_service_change(store.dump(), store.version, new_spec, now, ids))
