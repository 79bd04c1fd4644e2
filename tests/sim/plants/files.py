"""Planted bugs in secrets and configs: who gets which version, for how long it is kept, and who is forgotten. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.actors.control.api as api
import swarm.actors.dispatcher.dispatcher as dispatcher
import swarm.plan.reap as reap
import swarm.plan.requests.secrets as files
from swarm.actors.agent.tasks.fetched_secrets import FileKeeper
from swarm.actors.agent.tasks.operations import TaskOperations
from swarm.model.changes import Delete, Kind
from swarm.model.objects import NEW_STATUS, Service
from swarm.model.specs import FileUse, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.store.secret_table import FileTable
from swarm.model.store.validator import Judge
from swarm.testing.executor import Script
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.secrets import CreateFile, UpdateFile

Patch = tuple[Any, Any, Any]
NEWCOMERS = 20
"""Services that are made while one rotation is decided and committed."""
APART_S = 0.00025
"""Between two of them. Less than a commit takes, so that some are always decided in between."""


def file_for_any_task() -> list[Patch]:
    """A node gets a file when it names a task of its own, whatever that task gets."""

    def content(view: Any, node_id: Any, request: Any) -> Any:
        task, file = view.task(request.task_id), view.files.used(request)
        return original(view, node_id, request) if file is None or task is None or task.node_id != node_id else file

    original = dispatcher.file_for
    return [(dispatcher, "file_for", content)]


def file_for_any_node() -> list[Patch]:
    """A node gets what some task names, wherever that task is."""

    def content(view: Any, node_id: Any, request: Any) -> Any:
        task = view.task(request.task_id)
        return original(view, node_id if task is None else task.node_id, request)

    original = dispatcher.file_for
    return [(dispatcher, "file_for", content)]


def file_for_ended_task() -> list[Patch]:
    """A node gets the files of a task that is over."""

    class Undying:
        def __init__(self, view: Any) -> None:
            self._view = view

        def __getattr__(self, name: str) -> Any:
            return getattr(self._view, name)

        def task(self, id: Any) -> Any:
            task = self._view.task(id)
            return None if task is None else evolve(task, status=NEW_STATUS)

    original = dispatcher.file_for
    return [(dispatcher, "file_for", lambda view, *args: original(Undying(view), *args))]


def newest_version_given() -> list[Patch]:
    """A task gets the newest version, not the one that its revision names."""

    def content(view: Any, node_id: Any, request: Any) -> Any:
        file, newest = original(view, node_id, request), view.files.newest(request.kind, request.name)
        return file if newest is None else newest

    original = dispatcher.file_for
    return [(dispatcher, "file_for", content)]


def files_outlive_their_task() -> list[Patch]:
    """What a task was given stays when it has ended."""

    async def nothing(self: Any) -> None:
        await trio.lowlevel.checkpoint()

    return [(TaskOperations, "delete_files", nothing)]


def files_not_fetched_again() -> list[Patch]:
    """What was fetched once is taken to be there, whatever has become of the machine's memory."""
    original, placed = FileKeeper.place, set[str]()

    async def once(self: Any, workload: Any) -> None:
        if workload.task_id not in placed:
            await original(self, workload)
            placed.add(workload.task_id)

    return [(FileKeeper, "place", once)]


def rotation_forgets_a_service() -> list[Patch]:
    """Of several services that use a name one keeps the old content."""
    original = files._users

    def users(view: Any, kind: Any, name: Any) -> Any:
        found = original(view, kind, name)
        return found[1:] if len(found) > 1 else found

    return [(files, "_users", users)]


def newcomer_forgotten() -> list[Patch]:
    """A service that is committed while new content is decided keeps the old one."""
    return [(Judge, "_check_all_users_seen", lambda self, file: None)]


def late_user_gets_old_content() -> list[Patch]:
    """A service that is decided while new content is committed keeps the old one."""
    return [(api, "still_newest", lambda view, spec: ())]


def named_version_reaped() -> list[Patch]:
    """An old version goes although a revision names it."""

    def greedy(draft: Any, key: str) -> None:
        kind, _, name = key[len(reap._FILE) :].partition("/")
        for file in draft.view.files.versions(FileKind(kind), name)[:-1]:
            draft.files.append(Delete(Kind.FILE, file.id, file.version))

    return [(reap, "_reap_file", greedy)]


def version_number_used_again() -> list[Patch]:
    """A name that is made anew begins with 1, which an old revision may name."""

    def following(self: Any, kind: Any, name: Any) -> int:
        newest = self.newest(kind, name)
        return 1 if newest is None else newest.number + 1

    return [(FileTable, "next_number", following)]


async def newcomers(world: World) -> None:
    """Services that use a secret are made while it gets new content: some are committed before that, some after."""
    await world.boot(3, 2)
    await world.ask("m1", CreateFile(FileKind.SECRET, "key", b"first"), to="files")

    async def declare(name: str, after_s: float) -> None:
        await trio.sleep(after_s)
        task = TaskSpec(ProcessSpec(("work",)), files=(FileUse(FileKind.SECRET, "key"),))
        await world.ask("m1", CreateService(ServiceSpec(name, task, Replicated(1))))

    for number in range(2, 6):
        async with trio.open_nursery() as nursery:
            for newcomer in range(NEWCOMERS):
                nursery.start_soon(declare, f"web{number}-{newcomer}", newcomer * APART_S)
            await trio.sleep(number * APART_S)
            await world.ask("m1", UpdateFile(FileKind.SECRET, "key", b"content %d" % number), to="files")
        old = [service.spec.name for service in world.checkers.store.services() if _number(service) != number]
        if old:
            world.checkers.fail(f"the secret has version {number}, and {old} go on with an older one")


async def powerless(world: World) -> None:
    """A machine loses its power when tasks have been prepared and have not begun: what they were given was in its memory."""
    world.script = lambda workload: Script(start_s=3.0)
    await world.boot(1, 1)
    await world.ask("m1", CreateFile(FileKind.SECRET, "key", b"private"), to="files")
    task = TaskSpec(ProcessSpec(("work",)), files=(FileUse(FileKind.SECRET, "key"),))
    await world.ask("m1", CreateService(ServiceSpec("web", task, Replicated(4))))
    await trio.sleep(2.0)
    await world.crash("w1", power=True)
    world.start("w1")
    await world.converge(60)


def _number(service: Service) -> int:
    return service.spec.task.files[0].number


PLANTS = (
    file_for_any_task, file_for_any_node, file_for_ended_task, newest_version_given, files_outlive_their_task,
    files_not_fetched_again, rotation_forgets_a_service, newcomer_forgotten, late_user_gets_old_content,
    named_version_reaped, version_number_used_again,
)  # fmt: skip
