"""A world whose services are containers with local volumes, with the real scheduler."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.model.changes import Create, Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus, Service, Task
from swarm.model.specs import ContainerSpec, Mode, Mount, NodeDescription, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, Role, TaskState
from swarm.model.versions import VERSION
from swarm.plan.base import Planner
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.volumes.planner import VolumesPlanner
from tests.plan import world
from tests.plan.world import FAST


class World(world.World):
    """Notes on which nodes programs have run."""

    def __init__(self, nodes: str, *more: Planner[Any]) -> None:
        super().__init__(nodes, all=[Scheduler(), *world.planners(), VolumesPlanner(), *more])
        self.ids = world.CountingIds("token")
        self.wrote: dict[str, dict[str, None]] = {}
        """By service, the nodes on which its tasks have run, in order."""
        self.checks.append(World._note)

    def add_node(
        self, name: str, state: NodeState = NodeState.READY, *, version: int = VERSION, role: Role = Role.WORKER
    ) -> None:
        description = machine(name, version)
        self.commit(
            Create(Node(NodeId(name), role=role, description=description, status=NodeStatus(state, since=self.now)))
        )

    def program(self, task: Task) -> str:
        found = self.store.spec_of(task)
        assert found is not None and isinstance(found.task.runtime, ContainerSpec)
        return found.task.runtime.image

    def homes(self, name: str = "data") -> list[str]:
        """The nodes that have a volume, as the store knows them."""
        found = self.store.volumes.named(name)
        return [] if found is None else sorted(home.node_id for home in found.homes)

    def where(self, name: str = "db") -> list[str]:
        return sorted(task.node_id for task in self.running(name))

    def error(self, name: str = "db") -> str:
        """Why the service's only waiting task waits."""
        (task,) = [task for task in self.live(name) if task.status.state is TaskState.PENDING]
        return task.status.error

    def _note(self, event: Event) -> None:
        if event.kind is Kind.TASK and isinstance(event.after, Task) and event.after.status.state is TaskState.RUNNING:
            service = self.store.service(event.after.service_id)
            if service is not None:
                self.wrote.setdefault(service.spec.name, {})[event.after.node_id] = None
                writers = [task for task in self.store.tasks_of_node(event.after.node_id) if _runs(task, service)]
                assert len(writers) == 1 or event.after.slot != 1, f"two write at a time: {writers}"


def machine(hostname: str, version: int = VERSION) -> NodeDescription:
    return NodeDescription(hostname=hostname, executors=("docker",), version=version)


def _runs(task: Task, service: Service) -> bool:
    return task.service_id == service.id and task.slot == 1 and task.status.state is TaskState.RUNNING


def database(
    name: str = "db", source: str = "data", *, mode: Mode | None = None, image: str = "1", **mount: object
) -> ServiceSpec:
    mounts = (evolve(Mount("/data", source), **mount),)  # type: ignore[arg-type]
    return ServiceSpec(name, TaskSpec(ContainerSpec(image, mounts=mounts), restart=FAST), mode or Replicated(1))
