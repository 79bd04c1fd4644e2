"""Tests that a second server waits on its node, and that the cluster says why."""

from __future__ import annotations

from contextlib import suppress

import trio
from attrs import evolve

from swarm.model.one_off import OneOffSpec
from swarm.model.specs import Replicated
from swarm.model.states import TaskState
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.writers import WriterConflict, WriterConflictKind
from swarm.ports.volumes.storage import DATA
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.volume_directories import VolumeDirectories
from swarm.testing.sim.volume_disk import VolumeDisk
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import RemoveService, UpdateService
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.one_off import RemoveOneOffTask
from tests.sim.exec_client import get_keyboard
from tests.sim.plants.writers import start_two_servers


def test_second_server_waits_across_a_daemon_restart_and_then_takes_over() -> None:
    async def story(world: World) -> None:
        await start_two_servers(world)
        await world.crash("m1", power=False)
        world.start("m1")
        await trio.sleep(30)
        waiting, running = sorted(world.checkers.store.tasks(), key=lambda task: task.status.state)
        assert (waiting.status.state, running.status.state) == (TaskState.STARTING, TaskState.RUNNING)
        assert waiting.status.writer_conflict == WriterConflict(
            WriterConflictKind.WAITS_FOR_TASK, running.id, "data", DirectoryContent.POSTGRESQL
        )
        assert running.id in waiting.status.error and "swarm svc rm" in waiting.status.error
        simulated = world.nodes["m1"].machine.tasks.tasks[waiting.id]
        simulated.script = evolve(simulated.script, healthy_s=40)
        await world.ask("m1", RemoveService(running.service_id))
        await trio.sleep(25)
        (task,) = world.checkers.store.tasks_of_service(waiting.service_id)
        assert (task.id, task.status.writer_conflict, task.status.error) == (waiting.id, None, "")
        assert simulated.is_running and task.status.state is TaskState.STARTING
        await world.converge(60)

    assert run_world("1", story).violations == []


def test_detached_task_and_replica_never_serve_one_database() -> None:
    async def run_server(world: World, name: str) -> str:
        get_keyboard(world)
        request = RunExec(name, OneOffSpec(is_detached=True), f"session-{trio.current_time()}")
        async with world.stream("m1", request, to="exec") as output:
            with suppress(SwarmError):
                return [item async for item in output][-1].task_id
        return ""

    async def scale(world: World, name: str, replicas: int) -> None:
        service = world.checkers.store.get_service_by_name(name)
        assert service is not None
        await world.ask(
            "m1", UpdateService(service.id, service.version, evolve(service.spec, mode=Replicated(replicas)))
        )

    async def story(world: World) -> None:
        await start_two_servers(world)
        for name in ("db", "renamed"):
            assert not await run_server(world, name)
        await world.ask("m1", RemoveService("renamed"))
        await scale(world, "db", 0)
        await trio.sleep(30)
        id = await run_server(world, "db")
        assert id and not await run_server(world, "db")  # only the node knows the first one's command
        await scale(world, "db", 1)
        await world.crash("m1", power=False)
        world.start("m1")
        await trio.sleep(60)
        [replica] = [task for task in world.checkers.store.tasks() if task.is_live and task.one_off is None]
        assert replica.status.state is TaskState.STARTING and f"`swarm task rm {id}`" in replica.status.error
        await world.ask("m1", RemoveOneOffTask(id))
        await world.converge(60)

    assert run_world("1", story).violations == []


def test_simulated_database_survives_a_copy_and_a_backup() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 0)
        disk = VolumeDisk(world.nodes["m1"].machine)
        disk.mount("data").database = DirectoryContent.POSTGRESQL
        disk.mount("restored")
        disk.copy("data", DATA, "copy")
        files = VolumeDirectories(disk)
        files.write(disk.locate("restored", DATA), files.read(disk.locate("data", "copy")))
        assert disk.read_content("restored") is DirectoryContent.POSTGRESQL

    assert run_world("1", story).violations == []
