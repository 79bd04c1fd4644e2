"""The store's snapshots, and what it begins with after a crash."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.actors.raft.messages import AppliedEntry, ApplyEntries, InstallSnapshot, SetCompaction, TakeSnapshot
from swarm.actors.store.messages import WatchStore
from swarm.actors.store.snapshots import PIECE_BYTES, chunks_of, tables_of
from swarm.model.changes import Advance, Assign, Create
from swarm.model.codec.changes import encode_groups
from swarm.model.codec.plain import PlainError
from swarm.model.objects import Cluster, ClusterFile, Node, Revision, Service, Task, TaskStatus
from swarm.model.specs import ClusterSettings, ProcessSpec, RaftSettings, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, TaskState
from swarm.model.store.store import Store
from swarm.raft.config import SNAPSHOT_CHUNK_BYTES
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.actors.store.scripted_raft import gathered, nodes, pair

SPEC = ServiceSpec("web", TaskSpec(ProcessSpec(("true",))))
ASSIGNED = TaskStatus(TaskState.ASSIGNED)


def filled(tasks: int) -> Store:
    store = Store()
    store.apply([(Create(Cluster("c1", settings=ClusterSettings(raft=RaftSettings(9, 9)))),), *nodes(7)], 1)
    store.apply([(Create(Service("s1", SPEC)), Create(Revision("s1", 1, SPEC)))], 2)
    store.apply([(Create(Task(f"t{number}", "s1", 1, number)),) for number in range(tasks)], 3)
    store.apply([(Assign(f"t{number}", 3, f"n{number % 7}", ASSIGNED),) for number in range(tasks // 2)], 4)
    return store


async def test_a_snapshot_gives_the_same_store_elsewhere(autojump_clock: object) -> None:
    store = filled(2000)
    chunks = await chunks_of(store.dump())
    assert (
        all(len(chunk) == SNAPSHOT_CHUNK_BYTES for chunk in chunks[:-1]) and 0 < len(chunks[-1]) <= SNAPSHOT_CHUNK_BYTES
    )
    tables = await tables_of(chunks)
    assert tables.dump() == store.dump()
    assert list(tables.pending_tasks()) == list(store.pending_tasks())
    assert len({id(task.node_id) for task in tables.tasks() if task.node_id}) == 7, "tasks share their node's id"


async def test_large_files_are_written_and_read_in_pieces(autojump_clock: object) -> None:
    """A manager with hundreds of secrets must not stand still for its snapshots."""
    files = [ClusterFile(FileKind.SECRET, f"s{number}", 1, bytes(400_000)) for number in range(30)]
    megabytes = sum(len(file.data) for file in files) // PIECE_BYTES
    breaths = 0

    async def breathe() -> None:
        nonlocal breaths
        while True:
            await trio.lowlevel.checkpoint()
            breaths += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(breathe)
        chunks = await chunks_of([Cluster("c1"), *files, Node("n1")])
        assert breaths >= megabytes // 2
        written, breaths = breaths, 0
        tables = await tables_of(chunks)
        assert breaths >= written - 1
        nursery.cancel_scope.cancel()
    assert list(tables.files.all()) == files and tables.node("n1") is not None


@pytest.mark.parametrize("cut", [(), (b"",), (b"\x02",), (b"\x01\x00\x00\x00\x09abc",)])
async def test_a_snapshot_that_is_none_is_refused(cut: tuple[bytes, ...]) -> None:
    with pytest.raises(PlainError):
        await tables_of(cut)


async def test_a_snapshot_is_of_the_moment_that_it_was_asked_for(autojump_clock: object) -> None:
    async with pair() as it:
        await it.commit(*nodes(5))
        taken = await it.ref.ask(TakeSnapshot(), timeout_s=5)
        await it.commit((Create(Node("later")),))
        assert taken.index == 1
        assert [node.id for node in (await tables_of(taken.chunks)).nodes()] == ["n0", "n1", "n2", "n3", "n4"]


async def test_an_installed_snapshot_replaces_everything(autojump_clock: object) -> None:
    async with pair() as it, trio.open_nursery() as nursery:
        await it.commit((Create(Node("gone")),))
        outcome: list[object] = []

        async def ask() -> None:
            outcome.extend(await gathered(lambda: it.propose(*nodes(1))))

        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        async with it.ref.stream(WatchStore(), window=9) as inlet:
            await inlet.receive()
            it.ref.offer(InstallSnapshot(50, 2, await chunks_of(filled(10).dump())))
            with pytest.raises(SwarmError) as overrun:
                await inlet.receive()
        assert overrun.value.code == ErrorCode.OVERRUN
        await trio.testing.wait_all_tasks_blocked()
        view = it.actor.view()
        assert view.version == 50 and view.node("gone") is None and len(view.tasks()) == 10
        assert outcome[0].code == ErrorCode.UNAVAILABLE
        assert it.raft.compaction == [SetCompaction(9, 9)]
        it.raft.index = 50
        assert await it.commit((Advance("t9", TaskState.SHUTDOWN),)) == (None,)
        assert view.task("t9").version >= 51


async def test_a_restarted_store_starts_empty_and_asks_for_everything(autojump_clock: object) -> None:
    async with pair() as it:
        await it.commit(*nodes(3))
        it.ref.offer(InstallSnapshot(9, 1, (b"nonsense",)))
        await trio.testing.wait_all_tasks_blocked()
        await trio.sleep(5)
        assert it.raft.attached == 2
        assert len(it.actor.view().nodes()) == 0
        it.raft.index = 0
        assert await it.commit(*nodes(1)) == (None,)


async def test_a_restarted_store_applies_nothing_that_its_earlier_life_was_given(autojump_clock: object) -> None:
    """Found by simulated clusters whose store crashed now and then: entry 46 was applied to an empty store, then 1 to 46."""
    async with pair() as it:
        entries = [AppliedEntry(index, 1, bytes(16) + encode_groups(nodes(index))) for index in (1, 2, 3)]
        it.ref.offer(ApplyEntries(tuple(entries[2:]), 3, after=2))
        await trio.testing.wait_all_tasks_blocked()
        assert it.actor.view().version == 0
        it.ref.offer(ApplyEntries(tuple(entries[:2]), 2))
        it.ref.offer(ApplyEntries(tuple(entries[1:]), 3, after=1))
        await trio.testing.wait_all_tasks_blocked()
        assert [node.version for node in it.actor.view().nodes()] == [1, 2, 3]
