"""Planted bugs in published ports. See `plants.py`."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.model.specs import ContainerSpec, Port, ServiceSpec
from swarm.model.states import PublishMode
from swarm.plan.published_ports import elements
from swarm.plan.published_ports.directory import MeshDirectory
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import make_web_spec, update_web_service

Patch = tuple[Any, Any, Any]


def stopped_task_keeps_its_port() -> list[Patch]:
    """Nodes are not notified when a task is no longer live, unless its record is deleted."""
    original = MeshDirectory.update_task

    def task_changed(self: Any, view: Any, id: Any) -> None:
        if view.task(id) is None or view.task(id).is_live:
            original(self, view, id)

    return [(MeshDirectory, "update_task", task_changed)]


def packet_tables_keep_old_places() -> list[Patch]:
    """When the number of tasks drops, a node keeps routing to the old number of tasks."""
    return [(elements, "build_pick_verdict", lambda kind, count: f"goto {kind}-{max(count, 4)}")]


PLANTS = (stopped_task_keeps_its_port, packet_tables_keep_old_places)


def make_published_spec(replicas: int, *words: str, port: int = 8080) -> ServiceSpec:
    """Return the spec of the service `web`, with a port published on every node."""
    spec = make_web_spec(replicas)
    task = evolve(spec.task, runtime=ContainerSpec("image", command=words))
    return evolve(spec, task=task, ports=(Port(80, port, mode=PublishMode.INGRESS),))


async def scale_published_service(world: World) -> None:
    """Scale and update a service with a published port. Every node must then route to the service's current tasks."""
    world.executors = simulated_containers
    await world.boot(managers=3, workers=1)
    await world.ask("m1", CreateService(make_published_spec(5)))
    await world.converge(60, stays_s=1)
    await update_web_service(world, make_published_spec(2, "newer"))
    await world.converge(60, stays_s=1)
