"""Defines planted bugs in the rule that a slot keeps its database, and a cluster to test that rule on. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

from swarm.executors import database_guard
from swarm.executors.base import Workload
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, Mount, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import MountType, TaskState
from swarm.plan.nodes.served_databases import Outcome, Verdict
from swarm.plan.services import update
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.tasks import TaskScript
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, UpdateService

Patch = tuple[Any, Any, Any]

DIRECTORY = "/var/lib/postgresql/data"
VOLUME, BIND = Mount(DIRECTORY, "data"), Mount(DIRECTORY, "/srv/db", MountType.BIND)
GOOD, MOVES, MOVES_OUT, CRASHES = "postgres:good", "postgres:moves", "postgres:moves-out", "postgres:crashes"
SCRIPTS = {
    MOVES: TaskScript(database_directory=f"{DIRECTORY}/new", moves_database=True),
    MOVES_OUT: TaskScript(database_directory="/elsewhere", moves_database=True),
    CRASHES: TaskScript(runs_s=0.1, exit_code=1, database_directory="/elsewhere"),
}
"""The images that leave the database, which nothing in a spec shows."""


def node_passes_every_database() -> list[Patch]:
    """A task becomes ready whichever database it serves."""
    return [(database_guard, "judge_start", lambda *arguments, **options: Verdict(Outcome.PASSES))]


def update_without_database_only_pauses() -> list[Patch]:
    """The old version does not return after its successor has left the database."""
    return [(update, "_has_left_database", lambda ctx, task: False)]


PLANTS = (node_passes_every_database, update_without_database_only_pauses)


def make_spec(name: str = "db", image: str = GOOD, mount: Mount = VOLUME) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ContainerSpec(image, mounts=(mount,))), Replicated(1))


async def start_database(world: World, spec: ServiceSpec, managers: int = 1, workers: int = 0) -> None:
    def choose_script(workload: Workload) -> TaskScript:
        return SCRIPTS.get(workload.spec.task.runtime.image, TaskScript())

    hooks = EngineHooks()
    world.executors, world.script = make_sharing_executors(world, hooks), choose_script
    world.on_machine = SimVolumes(world, hooks, world.entropy).attach_disk
    await world.boot(managers, workers)
    await world.ask("m1", CreateService(spec))
    await trio.sleep(30)


def get_service(world: World) -> Service:
    (service,) = world.checkers.store.services()
    return service


async def change_container(world: World, **changes: Any) -> None:
    service = get_service(world)
    task = evolve(service.spec.task, runtime=evolve(service.spec.task.runtime, **changes))
    await world.ask("m1", UpdateService(service.id, service.version, evolve(service.spec, task=task)))


def list_ready_containers(world: World, *, ever: bool = False) -> list[ContainerSpec]:
    """Return the specs of the tasks that are running, or that have run at some time."""
    store = world.checkers.store
    tasks = [it for it in store.tasks() if (it.status.was_ready if ever else it.status.state is TaskState.RUNNING)]
    return [store.spec_of(task).task.runtime for task in tasks]


async def release_image_that_moves_data(world: World) -> None:
    await start_database(world, make_spec())
    await change_container(world, image=MOVES)
    await trio.sleep(60)
    if (images := [it.image for it in list_ready_containers(world)]) != [GOOD]:
        world.checkers.fail(f"the original database is not served: the running images are {images}")
