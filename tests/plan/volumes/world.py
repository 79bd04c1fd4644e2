"""Provides a test world that uses the real scheduler and runs container services with local volumes."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

from attrs import evolve

from swarm.model.changes import Create, Kind
from swarm.model.events import Event
from swarm.model.features import VERSION
from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus, Service, Task
from swarm.model.specs import (
    ContainerSpec,
    Mount,
    NodeDescription,
    Replicated,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import NodeState, Role, TaskState
from swarm.plan.base import Planner
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.volumes.planner import VolumesPlanner
from tests.plan import world
from tests.plan.members import get_manager_status
from tests.plan.world import FAST


class World(world.World):
    """A world that records on which nodes the tasks of each service have run."""

    def __init__(self, nodes: str, *more: Planner[Any]) -> None:
        super().__init__(nodes, all=[Scheduler(), *world.planners(), VolumesPlanner(), *more])
        self.ids = world.CountingIds("token")
        self.wrote: dict[str, dict[str, None]] = {}
        """The nodes on which the tasks of each service have run, in order."""
        self.checks.append(World._note)

    def add_node(
        self, name: str, state: NodeState = NodeState.READY, *, version: int = VERSION, role: Role = Role.WORKER
    ) -> None:
        description = make_node_description(name, version)
        self.commit(
            Create(
                Node(
                    NodeId(name),
                    role=role,
                    manager=get_manager_status(role),
                    description=description,
                    status=NodeStatus(state, since=self.now),
                )
            )
        )

    def program(self, task: Task) -> str:
        found = self.store.spec_of(task)
        assert found is not None and isinstance(found.task.runtime, ContainerSpec)
        return found.task.runtime.image

    def spread(self, replicas: int, name: str = "db") -> None:
        """Scale a service, and ask for its replicas to run on different nodes."""
        self.declare(spread(evolve(self.service(name).spec, mode=Replicated(replicas))))

    def split_protected_volume(self) -> None:
        """Split the volume `data` in spite of its copies or backups, as earlier releases did."""
        with patch("swarm.plan.volumes.spreading.is_protected", return_value=False):
            self.spread(2)
            self.pass_time(10)

    def homes(self, name: str = "data") -> list[str]:
        """Return the volume's primary nodes according to the store."""
        found = self.store.volumes.get_by_name(name)
        return [] if found is None else sorted(home.node_id for home in found.homes)

    def where(self, name: str = "db") -> list[str]:
        return sorted(task.node_id for task in self.running(name))

    def error(self, name: str = "db") -> str:
        """Return the reason why the service's only pending task is waiting."""
        (task,) = [task for task in self.live(name) if task.status.state is TaskState.PENDING]
        return task.status.error

    def _note(self, event: Event) -> None:
        if (
            event.kind is Kind.TASK
            and isinstance(event.after, Task)
            and not event.after.is_verification
            and event.after.status.state is TaskState.RUNNING
        ):
            service = self.store.service(event.after.service_id)
            if service is not None:
                self.wrote.setdefault(service.spec.name, {})[event.after.node_id] = None
                writers = [
                    task
                    for task in self.store.tasks_of_node(event.after.node_id)
                    if _is_running_in_first_slot(task, service)
                ]
                assert len(writers) == 1 or event.after.slot != 1, f"two write at a time: {writers}"


def spread(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with a placement preference, which splits its volumes."""
    return evolve(
        spec, task=evolve(spec.task, placement=evolve(spec.task.placement, preferences=("node.labels.zone",)))
    )


def make_node_description(hostname: str, version: int = VERSION) -> NodeDescription:
    return NodeDescription(hostname=hostname, executors=("docker",), version=version)


def _is_running_in_first_slot(task: Task, service: Service) -> bool:
    return task.service_id == service.id and task.slot == 1 and task.status.state is TaskState.RUNNING


def database(
    name: str = "db", source: str = "data", *, mode: ServiceMode | None = None, image: str = "1", **mount: object
) -> ServiceSpec:
    mounts = (evolve(Mount("/data", source), **mount),)  # type: ignore[arg-type]
    return ServiceSpec(name, TaskSpec(ContainerSpec(image, mounts=mounts), restart=FAST), mode or Replicated(1))
