"""Tests secrets and configs in scripted scenarios: concurrent operator requests, and their effect on the consuming
services.

The checkers compare the files that each task finds at startup with the ones that its spec references.
"""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.specs import FileReference, ServiceSpec
from swarm.model.states import FileKind
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, GetService, ListRevisions
from swarm.wire.messages.secrets import (
    CreateFile,
    FileView,
    InspectFile,
    ListFiles,
    ReadConfig,
    RemoveFiles,
    UpdateFile,
)
from tests.sim.plants.files import create_services_during_rotation, lose_power_before_task_start
from tests.sim.scenario_helpers import assert_no_violations, get_leader_name, is_updated, make_web_spec

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG


def make_spec_with_files(name: str, *uses: FileReference, replicas: int = 2) -> ServiceSpec:
    spec = make_web_spec(replicas)
    return evolve(spec, name=name, task=evolve(spec.task, files=uses or (FileReference(SECRET, "key"),)))


async def inspect_secret(world: World) -> FileView:
    return await world.ask("m1", InspectFile(SECRET, "key"), to="files")


def test_rotation_through_any_manager_updates_consuming_services() -> None:
    async def story(world: World) -> None:
        await world.boot(3, 2)
        await world.ask("m2", CreateFile(SECRET, "key", b"one", {"a": "b"}), to="files")
        web = (await world.ask("m1", CreateService(make_spec_with_files("web")))).service
        await world.converge(60, stays_s=1)
        written = await world.ask("m3", UpdateFile(SECRET, "key", b"two"), to="files")
        assert written.is_new and [service.id for service in written.services] == [web.id]
        await world.converge(60, stays_s=1)
        assert {task.revision for task in world.checkers.store.tasks_of_service(web.id) if task.is_live} == {2}
        (newest, _) = await world.ask("m1", ListRevisions("web"))
        assert (newest.note, newest.author) == ("secret key 1 to 2", world.nodes["m3"].node_id)
        again = await world.ask("m1", UpdateFile(SECRET, "key", b"two"), to="files")
        assert (again.is_new, again.services, again.file) == (False, (), written.file)
        assert await world.ask("m1", ListFiles(SECRET), to="files") == (written.file,)

    assert_no_violations("rotation", story)


def test_concurrent_updates_each_get_their_own_version() -> None:
    async def story(world: World) -> None:
        await world.boot(3, 0)
        await world.ask("m1", CreateFile(SECRET, "key", b"first"), to="files")
        numbers: list[int] = []

        async def write(node: str, data: bytes) -> None:
            numbers.append((await world.ask(node, UpdateFile(SECRET, "key", data), to="files")).file.number)

        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(write, f"m{number % 3 + 1}", b"content %d" % number)
        assert sorted(numbers) == [2, 3, 4, 5, 6, 7] and (await inspect_secret(world)).number == 7

    assert_no_violations("writers", story)


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_service_created_during_rotation_gets_the_new_content(seed: str) -> None:
    """Regression test: a service that was planned before the rotation and committed after it, or committed while the
    rotation was being planned, kept the old content.
    """
    assert_no_violations(seed, create_services_during_rotation)


def test_task_prepared_before_power_loss_finds_its_secret() -> None:
    assert_no_violations("powerless", lose_power_before_task_start)


def test_duplicate_create_and_removal_of_used_files_are_rejected() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 1)
        refused: list[SwarmError] = []

        async def make(data: bytes) -> None:
            try:
                await world.ask("m1", CreateFile(SECRET, "key", data), to="files")
            except SwarmError as error:
                refused.append(error)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(make, b"one")
            nursery.start_soon(make, b"two")
        (error,) = refused
        assert error.code is ErrorCode.EXISTS and "swarm secret update" in error.details["hint"]
        await world.ask("m1", CreateFile(CONFIG, "motd", b"x" * 1_000_000), to="files")
        assert len((await world.ask("m1", ReadConfig("motd"), to="files")).data) == 1_000_000
        planned = await world.ask("m1", CreateService(make_spec_with_files("web"), plan_only=True))
        assert [line.verb for line in planned.plan] == ["start", "start"]
        await world.ask(
            "m1",
            CreateService(make_spec_with_files("web", FileReference(SECRET, "key"), FileReference(CONFIG, "motd"))),
        )
        for kind, name in ((SECRET, "key"), (CONFIG, "motd")):
            try:
                await world.ask("m1", RemoveFiles(kind, (name,)), to="files")
            except SwarmError as error:
                assert error.code is ErrorCode.PRECONDITION and "service web" in error.text
            else:
                raise AssertionError(f"{name} is used")
        assert (await world.ask("m1", GetService("web"))).service.revision == 1

    assert_no_violations("names", story)


def test_rotated_secret_reaches_every_task_despite_crashes() -> None:
    async def story(world: World) -> None:
        await world.boot(3, 3)
        await world.ask("m1", CreateFile(SECRET, "key", b"one"), to="files")
        await world.ask("m1", CreateService(make_spec_with_files("web", replicas=6)))
        await world.converge(60, stays_s=1)
        await world.ask("m1", UpdateFile(SECRET, "key", b"two"), to="files")
        await world.crash("w1", power=True)
        await world.crash("w2")
        await world.crash(get_leader_name(world))
        for node in world.nodes.values():
            if not node.is_up:
                world.start(node.name)
        await world.converge(120)
        assert is_updated(world)
        machines = [node.machine.tasks for node in world.nodes.values()]
        running = [task for machine in machines for task in machine.tasks.values() if task.is_running]
        assert [task.files for task in running] == [{"secrets/key": b"two"}] * 6
        assert sum(len(machine.files.content) for machine in machines) == 6, "what has ended left nothing"

    assert_no_violations("secret", story)
