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
from tests.sim.scenario_helpers import change, spec_of

Patch = tuple[Any, Any, Any]


def stopped_task_keeps_its_port() -> list[Patch]:
    """Nodes are not told when a task no longer counts, unless its record goes."""
    original = MeshDirectory.task_changed

    def task_changed(self: Any, view: Any, id: Any) -> None:
        if view.task(id) is None or view.task(id).is_live:
            original(self, view, id)

    return [(MeshDirectory, "task_changed", task_changed)]


def packet_tables_keep_old_places() -> list[Patch]:
    """A node that has fewer tasks than before goes on leading to as many."""
    return [(elements, "chain", lambda kind, count: f"goto {kind}-{max(count, 4)}")]


PLANTS = (stopped_task_keeps_its_port, packet_tables_keep_old_places)


def published(replicas: int, *words: str, port: int = 8080) -> ServiceSpec:
    """The service `web`, whose port is open on every node."""
    spec = spec_of(replicas)
    task = evolve(spec.task, runtime=ContainerSpec("image", command=words))
    return evolve(spec, task=task, ports=(Port(80, port, mode=PublishMode.INGRESS),))


async def scaled_while_published(world: World) -> None:
    """A service with a published port is scaled and updated: every node leads to the tasks that it has then."""
    world.executors = simulated_containers
    await world.boot(managers=3, workers=1)
    await world.ask("m1", CreateService(published(5)))
    await world.converge(60, stays_s=1)
    await change(world, published(2, "newer"))
    await world.converge(60, stays_s=1)
