"""The dispatcher gives a node only the secrets and configs of its own live tasks, in the versions that they reference."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.changes import Create, Delete, Kind
from swarm.model.ids import FileNumber, RevisionNumber, TaskId
from swarm.model.objects import ClusterFile, Revision, Task
from swarm.model.specs import FileReference
from swarm.model.states import FileKind, TaskState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import GetFile
from tests.actors.dispatcher.world import N2, SERVICE, SPEC, Agent, World, caller, task, world

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG
OLD, NEW = FileNumber(1), FileNumber(2)
FILES = (
    ClusterFile(SECRET, "key", OLD, b"old"),
    ClusterFile(SECRET, "key", NEW, b"new"),
    ClusterFile(CONFIG, "key", OLD, b"c"),
)
USING = evolve(SPEC, task=evolve(SPEC.task, files=(FileReference(SECRET, "key", OLD),)))
USER = Revision(SERVICE.id, RevisionNumber(2), USING)


def make_consumer_task(number: int, node: str = "n1", state: TaskState = TaskState.ASSIGNED) -> Task:
    return evolve(task(number, node, state), revision=USER.number)


CHANGES = (
    *map(Create, FILES),
    Create(USER),
    Create(make_consumer_task(1)),
    Create(task(2)),
    Create(make_consumer_task(3, "n2")),
    Create(make_consumer_task(4, state=TaskState.COMPLETE)),
)


async def get(
    here: World, agent: Agent, task_id: str = "t1", kind: FileKind = SECRET, name: str = "key", number: FileNumber = OLD
) -> bytes:
    request = GetFile(agent.opened.session_id, TaskId(task_id), kind, name, number)
    content = await here.dispatcher.ask(request, timeout_s=5, caller=agent.who)
    assert content.data.decode() not in repr(content)
    return content.data


async def test_node_gets_the_file_version_that_its_task_references(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES) as here:
        first, second = await here.ready(), await here.ready(caller(N2))
        written = len(here.actor.proposals)
        assert await get(here, first) == await get(here, second, "t3") == b"old"
        assert len(here.actor.proposals) == written


@pytest.mark.parametrize(
    ("task_id", "kind", "name", "number", "why"),
    [
        ("t3", SECRET, "key", OLD, "task t3 is not assigned to this node"),
        ("t9", SECRET, "key", OLD, "task t9 is not assigned to this node"),
        ("t4", SECRET, "key", OLD, "task t4 has finished"),
        ("t2", SECRET, "key", OLD, "task t2 does not use version 1"),
        ("t1", SECRET, "key", NEW, "task t1 does not use version 2"),
        ("t1", CONFIG, "key", OLD, "task t1 does not use version 1"),
        ("t1", SECRET, "other", OLD, "task t1 does not use version 1"),
    ],
)
async def test_node_is_denied_files_that_its_live_tasks_do_not_reference(
    task_id: str, kind: FileKind, name: str, number: FileNumber, why: str, autojump_clock: trio.testing.MockClock
) -> None:
    async with world(*CHANGES) as here:
        with pytest.raises(SwarmError) as caught:
            await get(here, await here.ready(), task_id, kind, name, number)
        assert (caught.value.code, caught.value.text) == (
            ErrorCode.DENIED,
            f"access to {kind.value} {name} denied: {why}",
        )


async def test_error_names_the_removed_secret_version(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES) as here:
        agent = await here.ready()
        await here.change(Delete(Kind.FILE, FILES[0].id))
        with pytest.raises(SwarmError, match="version 1 of secret key was removed; update the service") as caught:
            await get(here, agent)
        assert caught.value.code is ErrorCode.PRECONDITION


async def test_only_an_open_session_gets_files(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES) as here:
        stale = await here.ready()
        await here.ready()
        foreign = evolve(stale, who=caller(N2))
        for agent in (stale, foreign):
            with pytest.raises(SwarmError, match="session is not open") as caught:
                await get(here, agent)
            assert caught.value.code is ErrorCode.NOT_FOUND
