"""Provides a real store, with readable IDs, for testing the decisions made for control requests."""

from __future__ import annotations

from functools import partial
from itertools import count

from attrs import evolve

from swarm.executors import template
from swarm.model.changes import Advance, Change, Create, Transaction, TransactionResult
from swarm.model.ids import ClusterId, Instant, NodeId, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Cluster, JoinTokens, Node, Task, TaskStatus
from swarm.model.specs import NodeDescription, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.model.store.store import Store
from swarm.plan.requests import services as service_requests
from swarm.plan.requests.lookup import find_service

NOW = Instant(1000.0)
ME = NodeId("manager")

check_spec = partial(service_requests.check_spec, check_templates=template.validate_templates)


class CountingIds:
    """A generator of sequential, readable IDs."""

    def __init__(self) -> None:
        self._numbers = count(1)

    def new(self) -> str:
        """Return the next ID: `id000...1`, `id000...2`, and so on."""
        return f"id{next(self._numbers):023d}"


class World:
    """A store with shortcuts for populating it."""

    def __init__(self) -> None:
        self.store = Store()
        self.ids = CountingIds()
        self.apply(
            (
                Create(
                    Cluster(
                        ClusterId("c"),
                        root_certificate=b"root",
                        root_key=b"key",
                        tokens=JoinTokens("tw", "tm"),
                        removed_nodes={"long-gone": 1.0, "without-expiry": 0.0},
                    )
                ),
            )
        )

    def judge(self, group: Transaction) -> TransactionResult:
        """Apply a transaction and return the store's result."""
        (result,), _ = self.store.apply([group], Version(self.store.version + 1))
        return result

    def apply(self, group: Transaction) -> None:
        assert self.judge(group) is None

    def service(self, spec: ServiceSpec) -> ServiceId:
        id, group = service_requests.create_service(self.store, spec, ME, NOW, self.ids)
        self.apply(group)
        return id

    def node(self, name: str, **fields: object) -> NodeId:
        id = NodeId(f"{name}-{'0' * (24 - len(name))}")
        description = NodeDescription(hostname=name, executors=("process",))
        changes: list[Change] = [Create(evolve(Node(id, description=description), **fields))]
        self.apply(tuple(changes))
        return id

    def task(self, service: ServiceId, slot: int, **fields: object) -> TaskId:
        id = TaskId(self.ids.new())
        revision = find_service(self.store, service).revision
        self.apply((Create(evolve(Task(id, service, revision, Slot(slot), created_at=NOW), **fields)),))
        return id

    def status(self, task: TaskId, state: TaskState) -> None:
        self.apply((Advance(task, status=TaskStatus(state, at=NOW)),))


def web(**fields: object) -> ServiceSpec:
    return evolve(ServiceSpec("web", TaskSpec(ProcessSpec(("sleep", "9")))), **fields)
