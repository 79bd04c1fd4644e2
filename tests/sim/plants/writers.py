"""Defines planted bugs in the start gate, and a scenario with two database services on one volume. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio

from swarm.model.specs import ContainerSpec, HealthCheck, Mount, Replicated, ServiceSpec, TaskSpec
from swarm.plan.nodes import one_writer
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.sim.machine import SimMachine
from swarm.testing.tasks import SimulatedTask
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService

Patch = tuple[Any, Any, Any]


def renamed_server_is_another_program() -> list[Patch]:
    """Only the tasks of one service wait for each other."""
    return [(one_writer, "is_same_server", lambda one, other: False)]


def new_database_gets_no_head_start() -> list[Patch]:
    """A second server starts while the first has not created its marker files yet."""
    return [(one_writer, "SERVER_HEAD_START_S", 0.0)]


PLANTS = (renamed_server_is_another_program, new_database_gets_no_head_start)


def make_spec(name: str, image: str) -> ServiceSpec:
    container = ContainerSpec(image, mounts=(Mount("/data", "data"),), health=HealthCheck(("CMD", "pg_isready")))
    return ServiceSpec(name, TaskSpec(container), Replicated(1))


async def start_two_servers(world: World) -> None:
    """Create two PostgreSQL services on one empty volume, and fail if a host ever runs both."""

    def check(machine: SimMachine, task: SimulatedTask) -> None:
        if len(running := machine.tasks.list_running()) > 1:
            world.checkers.fail(f"{running[0].name} and {running[1].name} both serve one database")

    hooks = EngineHooks()
    world.executors = make_sharing_executors(world, hooks)
    volumes = SimVolumes(world, hooks, world.entropy)
    world.on_machine = volumes.attach_disk
    hooks.on_start.append(check)
    await world.boot(1, 0)
    await world.ask("m1", CreateService(make_spec("db", "postgres:17")))
    await world.ask("m1", CreateService(make_spec("renamed", "postgres:18")))
    await trio.sleep(60)
