"""Defines planted bugs in secrets and configs: access control, version selection, retention, and services that a
rotation misses. See `plants.py`.
"""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.actors.control.api as api
import swarm.actors.dispatcher.dispatcher as dispatcher
import swarm.plan.reap as reap
import swarm.plan.requests.secrets as files
from swarm.actors.agent.tasks.fetched_secrets import TaskFileManager
from swarm.actors.agent.tasks.operations import TaskOperations
from swarm.model.changes import Delete, Kind
from swarm.model.objects import INITIAL_TASK_STATUS, Service
from swarm.model.specs import FileReference, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.store.secret_table import FileTable
from swarm.model.store.validator import TransactionValidator
from swarm.testing.executor import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.secrets import CreateFile, RemoveFiles, UpdateFile
from tests.sim.scenario_helpers import update_web_service
from tests.sim.storm.files import Files
from tests.sim.storm.registers import Registers

Patch = tuple[Any, Any, Any]
NEWCOMERS = 20
"""The number of services that are created while one rotation is being planned and committed."""
APART_S = 0.00025
"""Seconds between two service creations. This is shorter than a commit, so that some are always planned during the
rotation.
"""


def file_for_any_task() -> list[Patch]:
    """A node can fetch any file by naming one of its own tasks, even if that task does not use the file."""

    def content(view: Any, node_id: Any, request: Any) -> Any:
        task, file = view.task(request.task_id), view.files.resolve_reference(request)
        return original(view, node_id, request) if file is None or task is None or task.node_id != node_id else file

    original = dispatcher.get_permitted_file
    return [(dispatcher, "get_permitted_file", content)]


def file_for_any_node() -> list[Patch]:
    """A node can fetch the files of any task, even one that is assigned to another node."""

    def content(view: Any, node_id: Any, request: Any) -> Any:
        task = view.task(request.task_id)
        return original(view, node_id if task is None else task.node_id, request)

    original = dispatcher.get_permitted_file
    return [(dispatcher, "get_permitted_file", content)]


def file_for_ended_task() -> list[Patch]:
    """A node can fetch the files of a task that has finished."""

    class Undying:
        def __init__(self, view: Any) -> None:
            self._view = view

        def __getattr__(self, name: str) -> Any:
            return getattr(self._view, name)

        def task(self, id: Any) -> Any:
            task = self._view.task(id)
            return None if task is None else evolve(task, status=INITIAL_TASK_STATUS)

    original = dispatcher.get_permitted_file
    return [(dispatcher, "get_permitted_file", lambda view, *args: original(Undying(view), *args))]


def newest_version_given() -> list[Patch]:
    """A task gets the newest version instead of the one that its revision references."""

    def content(view: Any, node_id: Any, request: Any) -> Any:
        file, newest = original(view, node_id, request), view.files.get_latest(request.kind, request.name)
        return file if newest is None else newest

    original = dispatcher.get_permitted_file
    return [(dispatcher, "get_permitted_file", content)]


def files_outlive_their_task() -> list[Patch]:
    """A task's files are not deleted when the task finishes."""

    async def nothing(self: Any) -> None:
        await trio.lowlevel.checkpoint()

    return [(TaskOperations, "delete_files", nothing)]


def files_not_fetched_again() -> list[Patch]:
    """Files that were fetched once are assumed to be present, even if the machine has lost its memory since."""
    original, placed = TaskFileManager.write_files, set[str]()

    async def once(self: Any, workload: Any) -> None:
        if workload.task_id not in placed:
            await original(self, workload)
            placed.add(workload.task_id)

    return [(TaskFileManager, "write_files", once)]


def rotation_forgets_a_service() -> list[Patch]:
    """If several services use a secret or config, a rotation leaves one of them with the old content."""
    original = files._find_consumers

    def users(view: Any, kind: Any, name: Any) -> Any:
        found = original(view, kind, name)
        return found[1:] if len(found) > 1 else found

    return [(files, "_find_consumers", users)]


def newcomer_forgotten() -> list[Patch]:
    """A service that is committed while a rotation is being planned keeps the old content."""
    return [(TransactionValidator, "_check_all_consumers_seen", lambda self, file: None)]


def late_user_gets_old_content() -> list[Patch]:
    """A service that is planned while a rotation is being committed keeps the old content."""
    return [(api, "build_version_guards", lambda view, spec: ())]


def named_version_reaped() -> list[Patch]:
    """An old version is deleted although a revision still references it."""

    def greedy(draft: Any, key: str) -> None:
        kind, _, name = key[len(reap._FILE_KEY_PREFIX) :].partition("/")
        for file in draft.view.files.get_versions(FileKind(kind), name)[:-1]:
            draft.files.append(Delete(Kind.FILE, file.id, file.version))

    return [(reap, "_reap_file_versions", greedy)]


def version_number_used_again() -> list[Patch]:
    """A recreated secret or config starts again at version 1, which an old revision may reference."""

    def following(self: Any, kind: Any, name: Any) -> int:
        newest = self.get_latest(kind, name)
        return 1 if newest is None else newest.number + 1

    return [(FileTable, "compute_next_number", following)]


async def create_services_during_rotation(world: World) -> None:
    """Create services that use a secret while it is being rotated, so that some commit before the rotation and some after."""
    await world.boot(3, 2)
    await world.ask("m1", CreateFile(FileKind.SECRET, "key", b"first"), to="files")

    async def declare(name: str, after_s: float) -> None:
        await trio.sleep(after_s)
        task = TaskSpec(ProcessSpec(("work",)), files=(FileReference(FileKind.SECRET, "key"),))
        await world.ask("m1", CreateService(ServiceSpec(name, task, Replicated(1))))

    for number in range(2, 6):
        async with trio.open_nursery() as nursery:
            for newcomer in range(NEWCOMERS):
                nursery.start_soon(declare, f"web{number}-{newcomer}", newcomer * APART_S)
            await trio.sleep(number * APART_S)
            await world.ask("m1", UpdateFile(FileKind.SECRET, "key", b"content %d" % number), to="files")
        old = [
            service.spec.name for service in world.checkers.store.services() if _get_secret_version(service) != number
        ]
        if old:
            world.checkers.fail(f"the secret has version {number}, and {old} go on with an older one")


async def lose_power_before_task_start(world: World) -> None:
    """Cut a machine's power when its tasks are prepared but not yet started, which wipes their files from its memory."""
    world.script = lambda workload: TaskScript(start_s=3.0)
    await world.boot(1, 1)
    await world.ask("m1", CreateFile(FileKind.SECRET, "key", b"private"), to="files")
    task = TaskSpec(ProcessSpec(("work",)), files=(FileReference(FileKind.SECRET, "key"),))
    await world.ask("m1", CreateService(ServiceSpec("web", task, Replicated(4))))
    await trio.sleep(2.0)
    await world.crash("w1", power=True)
    world.start("w1")
    await world.converge(60)


async def _start_secret_consumer(world: World) -> ServiceSpec:
    await world.boot(1, 1)
    await world.ask("m1", CreateFile(FileKind.SECRET, "key", b"private"), to="files")
    spec = ServiceSpec("web", TaskSpec(ProcessSpec(("work",)), files=(FileReference(FileKind.SECRET, "key"),)))
    await world.ask("m1", CreateService(spec))
    await world.converge(60)
    return spec


async def request_secret_from_every_node(world: World) -> None:
    """Let both nodes request the secret of a task that runs on only one of them."""
    await _start_secret_consumer(world)
    with trio.move_on_after(100):
        await Files(Registers()).pry(world)


async def recreate_secret(world: World) -> None:
    """Remove a secret that an old revision references, and create it again with other content."""
    spec = await _start_secret_consumer(world)
    await update_web_service(world, evolve(spec, task=evolve(spec.task, files=())))
    await trio.sleep(60)
    await world.ask("m1", RemoveFiles(FileKind.SECRET, ("key",)), to="files")
    await world.ask("m1", CreateFile(FileKind.SECRET, "key", b"other"), to="files")
    await world.converge(60)


def _get_secret_version(service: Service) -> int:
    return service.spec.task.files[0].number


PLANTS = (
    file_for_any_task, file_for_any_node, file_for_ended_task, newest_version_given, files_outlive_their_task,
    files_not_fetched_again, rotation_forgets_a_service, newcomer_forgotten, late_user_gets_old_content,
    named_version_reaped, version_number_used_again,
)  # fmt: skip
