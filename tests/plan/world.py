"""A small world for the orchestrators: a real store, the real planners, and nodes whose agents do what they are told.

The agents are simulated in steps: `agents()` lets every reachable node move each of its tasks one step, `run()` alternates
planning, placing and agents until all is at rest at this instant, `pass_time()` moves the clock from wake to wake. Ids are short
and count up, so that stories can be read. Every commit is checked against what must always hold (`orch_invariants`).
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from attrs import evolve

from swarm.model.changes import Advance, Assign, Change, Create, Delete, Group, Kind, Update
from swarm.model.events import Event
from swarm.model.ids import ClusterId, Ids, Instant, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import NEVER, Cluster, ClusterFile, Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import (
    ClusterSettings,
    FileUse,
    Mode,
    NodeDescription,
    NodeSpec,
    ProcessSpec,
    Replicated,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import Availability, FileKind, NodeState, TaskState, UpdateState
from swarm.model.store.store import Store
from swarm.model.versions import VERSION
from swarm.plan.base import Planner
from swarm.plan.cron.planner import RunsPlanner
from swarm.plan.nodes.assignments import as_sent
from swarm.plan.nodes.removal import departure
from swarm.plan.progress.progress import progress_in_slices
from swarm.plan.progress.reports import ServiceProgress
from swarm.plan.reap import Reaper
from swarm.plan.requests.services import rollback_service, update_service
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.global_services import GlobalPlanner
from swarm.plan.services.jobs import JobsPlanner
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.services.revise import is_job
from swarm.plan.slices import in_one_go
from swarm.plan.start_order.planner import OrderPlanner
from swarm.plan.what_if.dry_run import Rehearsal
from swarm.plan.what_if.service_preview import PlannedStep, preview_slices
from tests.plan.invariants import Author, Signed, check

NOON = Instant(1_000_000.0)
FAST = RestartPolicy(delay_s=5.0)


class CountingIds:
    """t1, t2, ..."""

    def __init__(self, prefix: str = "t") -> None:
        self._numbers = itertools.count(1)
        self._prefix = prefix

    def new(self) -> str:
        return f"{self._prefix}{next(self._numbers)}"


def planners() -> list[Planner[Any]]:
    return [ReplicatedPlanner(), GlobalPlanner(), JobsPlanner(), Reaper(), OrderPlanner(), RunsPlanner()]


def spec(
    name: str = "web",
    replicas: int = 1,
    *,
    version: str = "1",
    mode: Mode | None = None,
    restart: RestartPolicy = FAST,
    update: UpdateConfig | None = None,
    rollback: UpdateConfig | None = None,
    **task: Any,
) -> ServiceSpec:
    """A process service; another `version` makes its tasks dirty."""
    return ServiceSpec(
        name,
        TaskSpec(ProcessSpec(("server", version)), restart=restart, **task),
        mode=mode if mode is not None else Replicated(replicas),
        update=update,
        rollback=rollback,
    )


class World:
    """See the module."""

    def __init__(
        self, nodes: str = "", *, settings: ClusterSettings | None = None, all: Sequence[Planner[Any]] = ()
    ) -> None:
        self.broken: set[str] = set()
        """Programs (the `version` of a spec) whose tasks fail when they start."""
        self.refused: set[str] = set()
        """Programs that no node can start."""
        self.finishing: set[str] = set()
        """Programs that complete as soon as they run."""
        self.stubborn: set[TaskId] = set()
        """Tasks that do not stop."""
        self.silent: set[NodeId] = set()
        """Nodes that neither hear nor tell."""
        self.lasting = False
        """Tasks of jobs run until they are reported as ended."""
        self.full: set[NodeId] = set()
        """Nodes that take no further task."""
        self.scheduled = any(planner.name == "scheduler" for planner in all)
        """The real scheduler places, so that nobody else does."""
        self.checks: list[Callable[[World, Event], None]] = []
        self._service_ids = CountingIds("s")
        self._late_ids = CountingIds("late")
        self._author = Author()
        signed: list[Planner[Any]] = [Signed(planner, self._author) for planner in list(all) or planners()]
        self.rehearsal = Rehearsal(Store(), signed, NOON, CountingIds())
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
        found = self.store.service_named(name)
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
        """Slot to the ids of its live tasks."""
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
        """The versions that run, by slot."""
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
            description=NodeDescription(hostname=name, executors=("process",), version=VERSION, **description),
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
        """Remove its record, and end its tasks: as lost by `swarm node rm`, SHUTDOWN by `swarm leave`."""
        node, cluster = self.store.node(NodeId(name)), self.store.cluster
        assert node is not None and cluster is not None
        self.silent.add(NodeId(name))
        self.commit(*departure(self.store, cluster, node, self.now, "its node was removed", end))

    def create(self, declared: ServiceSpec) -> ServiceId:
        id = ServiceId(self._service_ids.new())
        began = self.now if is_job(declared) and declared.schedule is None else NEVER
        self.commit(
            Create(Service(id, declared, created_at=self.now, last_execution=began)),
            Create(Revision(id, RevisionNumber(1), declared, created_at=self.now)),
        )
        return id

    def declare(self, declared: ServiceSpec) -> None:
        """As a user changes it."""
        service = self.service(declared.name)
        self.commit(*update_service(self.store, service.id, service.version, declared, NodeId("m"), self.now))

    def scale(self, replicas: int, name: str = "web") -> None:
        self.declare(evolve(self.service(name).spec, mode=Replicated(replicas)))

    def roll_back(self, name: str = "web") -> None:
        """As a user asks for it."""
        _, group = rollback_service(self.store, name, None, NodeId("m"), self.now)
        self.commit(*group)

    def write_secret(self, name: str = "key") -> FileUse:
        """The next version of a secret, and its use."""
        number = self.store.files.next_number(FileKind.SECRET, name)
        self.commit(Create(ClusterFile(FileKind.SECRET, name, number, b"%d" % number, created_at=self.now)))
        return FileUse(FileKind.SECRET, name, number)

    def rotate(self, name: str = "web") -> None:
        """The next version of the secret `key`, for the service's tasks in place of all that they had."""
        declared = self.service(name).spec
        self.declare(evolve(declared, task=evolve(declared.task, files=(self.write_secret(),))))

    def secrets(self, name: str = "key") -> list[int]:
        """The versions that are left."""
        return [file.number for file in self.store.files.versions(FileKind.SECRET, name)]

    def remove(self, name: str = "web") -> None:
        self.commit(Delete(Kind.SERVICE, self.service(name).id))

    def write(self, service: Service) -> None:
        """Store a service as a request has changed it."""
        self.commit(Update(service))

    def touch(self, name: str = "web") -> None:
        """Write the service without changing what it asks for."""
        self.commit(Update(evolve(self.service(name), updated_at=self.now)))

    def report(self, id: str, state: TaskState, **status: Any) -> None:
        """A status as the dispatcher commits it."""
        self.commit(Advance(TaskId(id), status=TaskStatus(state, at=self.now, applied_at=self.now, **status)))

    def new_leader(self) -> None:
        self.rehearsal.new_leader()

    # --- going on --------------------------------------------------------------------------------------------------
    def settle(self) -> None:
        """Plan until at rest; nobody places, no agent moves."""
        self.rehearsal.settle()

    def place(self) -> bool:
        """Give each waiting task the usable node with the fewest tasks; True when something changed."""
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
            node = min(nodes, key=lambda node: (self.store.usage(node.id).active_tasks, node.id))
            status = TaskStatus(TaskState.ASSIGNED, at=self.now, applied_at=self.now)
            reason = Reason(ReasonCode.PLACED, f"placed on {node.id}")
            self.commit(Assign(task.id, task.version, node.id, status, reason=reason))
            placed = True
        return placed

    def _takes(self, node: Node, task: Task) -> bool:
        ready = node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
        return ready and node.id not in self.full and task.node_id in ("", node.id)

    def agents(self) -> bool:
        """Each reachable node moves each of its tasks one step; True when one moved."""
        moved = False
        for task in list(self.store.tasks()):
            if not task.node_id or task.node_id in self.silent or task.status.state.is_terminal:
                continue
            if self.scheduled and task.status.state < TaskState.ASSIGNED:
                continue  # its node is not told of it yet
            state = self._step(as_sent(task))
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
        if self.program(task) in self.finishing and task.status.state is TaskState.RUNNING:
            return TaskState.COMPLETE
        if task.desired is TaskState.COMPLETE and task.status.state is TaskState.RUNNING:
            return None if self.lasting else TaskState.COMPLETE
        return TaskState.RUNNING

    def run_only(self, id: str) -> None:
        """One task runs; the agents of the others are slow. The planners are at rest afterwards."""
        for state in (TaskState.READY, TaskState.RUNNING):
            self.report(id, state)
            self.settle()

    def run(self) -> None:
        """Everybody goes on until all is at rest at this instant."""
        for _ in range(200):
            self.settle()
            if not (self.place() | self.agents()):
                return
        raise AssertionError("the world finds no rest")

    def pass_time(self, seconds: float, *, until: Callable[[], bool] | None = None) -> None:
        """Move the clock, from one wake to the next, and let everybody go on at each."""
        end = Instant(self.now + seconds)
        while True:
            self.run()
            if until is not None and until():
                return
            wake = self.rehearsal.next_wake()
            if wake is None or wake > end:
                self.rehearsal.now = end
                self.run()
                return
            self.rehearsal.now = max(self.now, wake)

    def plan_late(self, steps: int) -> None:
        """Plan now, and commit it after the scheduler and the agents went on: no plan knows what is under way beside it."""
        groups = self._planned_anew()
        self.place()
        for _ in range(steps):
            self.agents()
        for group in groups:
            self._author.name = ""
            self.rehearsal.commit([group])

    def _planned_anew(self) -> list[Group]:
        groups: list[Group] = []
        for planner in planners():
            memory, keys = planner.start(self.store)
            groups += planner.plan(self.store, list(keys), memory, self.now, self._late_ids).groups
        return groups

    def _seen(self, events: Iterable[Event]) -> None:
        for event in events:
            check(self.store, event, self._author.name)
            for look in self.checks:
                look(self, event)


def started(replicas: int = 4, nodes: str = "a b", **fields: object) -> World:
    """A world whose service `web` runs."""
    world = World(nodes)
    world.create(spec(replicas=replicas, **fields))  # type: ignore[arg-type]
    world.run()
    assert len(world.running()) == replicas
    return world


def nothing_to_do(world: World, all: Sequence[Planner[Any]] = ()) -> list[Group]:
    """What fresh planners would still change: nothing, after their own results."""
    groups: list[Group] = []
    for planner in list(all) or [*planners(), *([Scheduler()] if world.scheduled else [])]:
        memory, keys = planner.start(world.store)
        groups += planner.plan(world.store, list(keys), memory, world.now, CountingIds("x")).groups
    return groups


def service_progress(store: Store, service_id: ServiceId, now: Instant) -> ServiceProgress:
    return in_one_go(progress_in_slices(store, service_id, now))


def preview(store: Store, new_spec: ServiceSpec, now: Instant, ids: Ids) -> list[PlannedStep]:
    return in_one_go(preview_slices(store.dump(), store.version, new_spec, now, ids))
