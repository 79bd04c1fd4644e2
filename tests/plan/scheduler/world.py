"""Provides a cluster for scheduler tests: a real store, the real planner, and a stand-in for the control loop."""

from __future__ import annotations

from collections import Counter

from attrs import evolve

from swarm.model.changes import Advance, Change, Create, Delete, Kind, Update
from swarm.model.events import Event
from swarm.model.features import VERSION
from swarm.model.ids import FileNumber, Instant, NodeId, NodeNumber, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import INITIAL_TASK_STATUS, ClusterFile, Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.specs import (
    ContainerSpec,
    FileReference,
    GenericResource,
    Global,
    LogDriver,
    Mount,
    NetworkAttachment,
    NodeDescription,
    NodeSpec,
    Placement,
    Platform,
    Port,
    ProcessSpec,
    Replicated,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import Availability, FileKind, NodeState, PortProtocol, PublishMode, Role, TaskState
from swarm.model.store.store import Store
from swarm.plan.scheduler.memory import SchedulerMemory
from swarm.plan.scheduler.planner import Scheduler

GIB = 1 << 30
CORE = 10**9
START = Instant(1_000_000.0)
LINUX = Platform("x86_64", "linux")
ROUNDS_MAX = 500


class NoIds:
    """An ID source that raises, because the scheduler never creates objects."""

    def new(self) -> str:
        raise AssertionError("the scheduler creates no objects")


class World:
    """A store, and the scheduler state of the current leader."""

    def __init__(self) -> None:
        self.store = Store()
        self.now = START
        self.scheduler = Scheduler()
        self.memory: SchedulerMemory | None = None
        self.keys: dict[str, None] = {}
        self.wake: dict[str, Instant] = {}
        self.events: list[Event] = []
        self.plans = 0
        self.refused: list[object] = []
        self.made: Counter[str] = Counter()

    # --- the store -------------------------------------------------------------------------------------------------
    def apply(self, *changes: Change) -> None:
        """Commit the changes as one transaction, which must be accepted."""
        results = self.commit([tuple(changes)])
        assert results == [None], results

    def commit(self, groups: list[tuple[Change, ...]]) -> list[object]:
        """Commit the transactions and pass the events to the leader's planner."""
        results, events = self.store.apply(groups, Version(self.store.version + 1))
        self.events += events
        if self.memory is not None:
            for event in events:
                self.keys.update(dict.fromkeys(self.scheduler.dirty(event, self.memory)))
        return list(results)

    def node(
        self,
        id: str,
        *,
        cpus: float = 16,
        memory: int = 64 * GIB,
        labels: dict[str, str] | None = None,
        engine_labels: dict[str, str] | None = None,
        state: NodeState = NodeState.READY,
        availability: Availability = Availability.ACTIVE,
        role: Role = Role.WORKER,
        platform: Platform = LINUX,
        executors: tuple[str, ...] = ("docker", "process"),
        generic: tuple[GenericResource, ...] = (),
        engine: str = "",
        plugins: tuple[tuple[str, str], ...] = (),
        number: int = 0,
        version: int = VERSION,
        lacks: tuple[tuple[str, str], ...] = (),
    ) -> NodeId:
        """Add a node, or replace it."""
        node = Node(
            NodeId(id),
            NodeSpec(labels=labels or {}, availability=availability),
            role=role,
            description=NodeDescription(
                hostname=id,
                platform=platform,
                resources=Resources(int(cpus * CORE), memory, generic),
                executors=executors,
                engine_version=engine,
                engine_labels=engine_labels or {},
                plugins=plugins,
                version=version,
                lacks=lacks,
            ),
            status=NodeStatus(state, address="10.0.0.1"),
            number=NodeNumber(number),
        )
        stored = self.store.node(node.id)
        self.apply(Create(node) if stored is None else Update(evolve(node, version=stored.version)))
        return node.id

    def nodes(self, count: int, prefix: str = "n") -> list[NodeId]:
        """Add `count` identical nodes, named n00, n01, and so on."""
        return [self.node(f"{prefix}{number:02d}") for number in range(count)]

    def set_state(self, id: str, state: NodeState) -> None:
        """Set the state that the managers have recorded for a node."""
        node = self.store.node(NodeId(id))
        assert node is not None
        self.apply(Update(evolve(node, status=evolve(node.status, state=state))))

    def remove_node(self, id: str) -> None:
        """Delete a node."""
        self.apply(Delete(Kind.NODE, id))

    def service(
        self,
        id: str,
        *,
        replicas: int = 1,
        mode: Replicated | Global | None = None,
        cpus: float = 0,
        memory: int = 0,
        generic: tuple[GenericResource, ...] = (),
        constraints: tuple[str, ...] = (),
        preferences: tuple[str, ...] = (),
        platforms: tuple[Platform, ...] = (),
        max_replicas: int = 0,
        ports: tuple[Port, ...] = (),
        mounts: tuple[Mount, ...] = (),
        log: str | None = None,
        image: str | None = None,
        networks: tuple[str, ...] = (),
        files: tuple[str, ...] = (),
    ) -> ServiceId:
        """Add a service or its next revision. `files` names secrets, which are created here."""
        secrets = [ClusterFile(FileKind.SECRET, name, FileNumber(1), b"") for name in files]
        self.apply(*map(Create, secrets))
        task = TaskSpec(
            ContainerSpec(image or "image", mounts=mounts) if mounts or image or networks else ProcessSpec(("server",)),
            ResourceRequirements(reservations=Resources(int(cpus * CORE), memory, generic)),
            placement=Placement(constraints, preferences, platforms, max_replicas),
            log_driver=None if log is None else LogDriver(log),
            networks=tuple(map(NetworkAttachment, networks)),
            files=tuple([FileReference(it.kind, it.name, it.number) for it in secrets]),
        )
        spec = ServiceSpec(id, task, mode or Replicated(replicas), ports=ports)
        stored = self.store.service(ServiceId(id))
        if stored is None:
            self.apply(Create(Service(ServiceId(id), spec)), Create(Revision(ServiceId(id), RevisionNumber(1), spec)))
        else:
            number = RevisionNumber(stored.revision + 1)
            self.apply(
                Update(evolve(stored, spec=spec, revision=number, previous=stored.revision)),
                Create(Revision(ServiceId(id), number, spec)),
            )
        return ServiceId(id)

    def task(
        self,
        service: str,
        slot: int,
        *,
        node: str = "",
        state: TaskState = TaskState.PENDING,
        desired: TaskState = TaskState.RUNNING,
        generic: tuple[GenericResource, ...] = (),
        at: float | None = None,
    ) -> TaskId:
        """Add a task of the service's current revision, named `service/slot/number`."""
        stored = self.store.service(ServiceId(service))
        assert stored is not None
        number = self.made[service]
        self.made[service] += 1
        task = Task(
            TaskId(f"{service}/{slot}/{number}"),
            stored.id,
            stored.revision,
            Slot(slot),
            node_id=NodeId(node),
            desired=desired,
            status=TaskStatus(state, at=Instant(at if at is not None else self.now)) if state else INITIAL_TASK_STATUS,
            generic=generic,
            created_at=Instant(self.now + number),
        )
        self.apply(Create(task))
        return task.id

    def tasks(self, service: str, count: int) -> list[TaskId]:
        """Add `count` pending tasks in the next slots, which are numbered from 1."""
        present = len(self.store.tasks_of_service(ServiceId(service)))
        return [self.task(service, present + number + 1) for number in range(count)]

    def status(self, id: TaskId, state: TaskState, desired: TaskState | None = None) -> None:
        """Report a task's state."""
        self.apply(Advance(id, desired, TaskStatus(state, at=self.now, applied_at=self.now)))

    def desire(self, id: TaskId, desired: TaskState) -> None:
        """Set a task's desired state."""
        self.apply(Advance(id, desired))

    # --- the leader ------------------------------------------------------------------------------------------------
    def lead(self) -> None:
        """Start a new leader that knows only what is in the store."""
        self.memory, first = self.scheduler.start(self.store)
        self.keys = dict.fromkeys(first)
        self.wake = {}

    def step(self) -> int:
        """Plan the dirty keys once, commit the result, and return the number of transactions."""
        assert self.memory is not None
        keys = list(self.keys)
        self.keys.clear()
        plan = self.scheduler.plan(self.store, keys, self.memory, self.now, NoIds())
        self.plans += 1
        for key in keys:
            self.wake.pop(key, None)
        self.wake.update(plan.wake)
        self.keys.update(dict.fromkeys(plan.again))
        if plan.groups:
            for group, result in zip(plan.groups, self.commit(list(plan.groups)), strict=True):
                if result is not None:
                    self.keys.update(dict.fromkeys(keys))
                    self.refused.append((group, result))
        return len(plan.groups)

    def run(self) -> int:
        """Plan until no key is dirty. Return the number of transactions committed."""
        if self.memory is None:
            self.lead()
        total = 0
        for _ in range(ROUNDS_MAX):
            if not self.keys:
                return total
            total += self.step()
        raise AssertionError(f"the planner does not come to rest: {list(self.keys)[:5]}")

    def wait(self, seconds: float) -> int:
        """Advance the clock, and plan the keys whose wake-up time has passed."""
        self.now = Instant(self.now + seconds)
        due = [key for key, at in self.wake.items() if at <= self.now]
        self.keys.update(dict.fromkeys(due))
        return self.run()

    # --- results -------------------------------------------------------------------------------------------------------
    def get(self, id: TaskId) -> Task:
        """Return the stored task."""
        task = self.store.task(id)
        assert task is not None
        return task

    def where(self, id: TaskId) -> str:
        """Return the task's node, or an empty string if the task has not been assigned."""
        task = self.get(id)
        return task.node_id if task.status.state >= TaskState.ASSIGNED else ""

    def spread(self, service: str) -> dict[str, int]:
        """Return the number of active, placed tasks of the service on each node that has any."""
        found: dict[str, int] = {}
        for task in self.store.tasks_of_service(ServiceId(service)):
            if task.node_id and task.desired <= TaskState.COMPLETE and task.status.state >= TaskState.ASSIGNED:
                found[task.node_id] = found.get(task.node_id, 0) + 1
        return dict(sorted(found.items()))

    def error(self, id: TaskId) -> str:
        """Return the reason why the task is pending."""
        assert self.get(id).status.state is TaskState.PENDING
        return self.get(id).status.error


def host_port(number: int, protocol: PortProtocol = PortProtocol.TCP, mode: PublishMode = PublishMode.HOST) -> Port:
    return Port(80, number, protocol, mode)
