"""Tests the store's snapshots and its state after a crash."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.actors.raft.messages import AppliedEntry, ApplyEntries, InstallSnapshot, SetCompactionSettings, TakeSnapshot
from swarm.actors.store.messages import WatchStore
from swarm.actors.store.snapshots import SNAPSHOT_SEGMENT_TARGET_BYTES, decode_snapshot, encode_snapshot
from swarm.model.changes import Advance, Assign, Create
from swarm.model.codec.changes import encode_transactions
from swarm.model.codec.plain import CodecError
from swarm.model.objects import Cluster, ClusterFile, Node, Revision, Service, Task, TaskStatus
from swarm.model.specs import ClusterSettings, ProcessSpec, RaftSettings, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, TaskState
from swarm.model.store.store import Store
from swarm.raft.config import SNAPSHOT_CHUNK_BYTES
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.actors.store.scripted_raft import gather_results, make_node_transactions, open_store_harness

SPEC = ServiceSpec("web", TaskSpec(ProcessSpec(("true",))))
ASSIGNED = TaskStatus(TaskState.ASSIGNED)


def build_store(tasks: int) -> Store:
    store = Store()
    store.apply(
        [(Create(Cluster("c1", settings=ClusterSettings(raft=RaftSettings(9, 9)))),), *make_node_transactions(7)], 1
    )
    store.apply([(Create(Service("s1", SPEC)), Create(Revision("s1", 1, SPEC)))], 2)
    store.apply([(Create(Task(f"t{number}", "s1", 1, number)),) for number in range(tasks)], 3)
    store.apply([(Assign(f"t{number}", 3, f"n{number % 7}", ASSIGNED),) for number in range(tasks // 2)], 4)
    return store


async def test_snapshot_round_trip_restores_identical_store(autojump_clock: object) -> None:
    store = build_store(2000)
    chunks = await encode_snapshot(store.dump())
    assert (
        all(len(chunk) == SNAPSHOT_CHUNK_BYTES for chunk in chunks[:-1]) and 0 < len(chunks[-1]) <= SNAPSHOT_CHUNK_BYTES
    )
    tables = await decode_snapshot(chunks)
    assert tables.dump() == store.dump()
    assert list(tables.pending_tasks()) == list(store.pending_tasks())
    assert len({id(task.node_id) for task in tables.tasks() if task.node_id}) == 7, "tasks share their node's id"


async def test_snapshot_of_large_files_yields_to_event_loop(autojump_clock: object) -> None:
    """Snapshots must not block the event loop of a manager with hundreds of secrets."""
    files = [ClusterFile(FileKind.SECRET, f"s{number}", 1, bytes(400_000)) for number in range(30)]
    megabytes = sum(len(file.data) for file in files) // SNAPSHOT_SEGMENT_TARGET_BYTES
    breaths = 0

    async def breathe() -> None:
        nonlocal breaths
        while True:
            await trio.lowlevel.checkpoint()
            breaths += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(breathe)
        chunks = await encode_snapshot([Cluster("c1"), *files, Node("n1")])
        assert breaths >= megabytes // 2
        written, breaths = breaths, 0
        tables = await decode_snapshot(chunks)
        assert breaths >= written - 1
        nursery.cancel_scope.cancel()
    assert list(tables.files.all()) == files and tables.node("n1") is not None


@pytest.mark.parametrize("cut", [(), (b"",), (b"\x02",), (b"\x01\x00\x00\x00\x09abc",)])
async def test_malformed_snapshot_is_rejected(cut: tuple[bytes, ...]) -> None:
    with pytest.raises(CodecError):
        await decode_snapshot(cut)


async def test_snapshot_excludes_later_commits(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        await it.commit(*make_node_transactions(5))
        taken = await it.ref.ask(TakeSnapshot(), timeout_s=5)
        await it.commit((Create(Node("later")),))
        assert taken.index == 1
        assert [node.id for node in (await decode_snapshot(taken.chunks)).nodes()] == ["n0", "n1", "n2", "n3", "n4"]


async def test_installed_snapshot_replaces_all_state(autojump_clock: object) -> None:
    async with open_store_harness() as it, trio.open_nursery() as nursery:
        await it.commit((Create(Node("gone")),))
        outcome: list[object] = []

        async def ask() -> None:
            outcome.extend(await gather_results(lambda: it.propose(*make_node_transactions(1))))

        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        async with it.ref.stream(WatchStore(), window=9) as inlet:
            await inlet.receive()
            it.ref.offer(InstallSnapshot(50, 2, await encode_snapshot(build_store(10).dump())))
            with pytest.raises(SwarmError) as overrun:
                await inlet.receive()
        assert overrun.value.code == ErrorCode.OVERRUN
        await trio.testing.wait_all_tasks_blocked()
        view = it.actor.view()
        assert view.version == 50 and view.node("gone") is None and len(view.tasks()) == 10
        assert outcome[0].code == ErrorCode.UNAVAILABLE
        assert it.raft.compaction == [SetCompactionSettings(9, 9)]
        it.raft.index = 50
        assert await it.commit((Advance("t9", TaskState.SHUTDOWN),)) == (None,)
        assert view.task("t9").version >= 51


async def test_restarted_store_starts_empty_and_reattaches_to_raft(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        await it.commit(*make_node_transactions(3))
        it.ref.offer(InstallSnapshot(9, 1, (b"nonsense",)))
        await trio.testing.wait_all_tasks_blocked()
        await trio.sleep(5)
        assert it.raft.attached == 2
        assert len(it.actor.view().nodes()) == 0
        it.raft.index = 0
        assert await it.commit(*make_node_transactions(1)) == (None,)


async def test_restarted_store_ignores_entries_sent_to_previous_incarnation(autojump_clock: object) -> None:
    """Found in simulations with occasional store crashes: entry 46 was applied to an empty store, followed by entries 1
    to 46.
    """
    async with open_store_harness() as it:
        entries = [
            AppliedEntry(index, 1, bytes(16) + encode_transactions(make_node_transactions(index)))
            for index in (1, 2, 3)
        ]
        it.ref.offer(ApplyEntries(tuple(entries[2:]), 3, after=2))
        await trio.testing.wait_all_tasks_blocked()
        assert it.actor.view().version == 0
        it.ref.offer(ApplyEntries(tuple(entries[:2]), 2))
        it.ref.offer(ApplyEntries(tuple(entries[1:]), 3, after=1))
        await trio.testing.wait_all_tasks_blocked()
        assert [node.version for node in it.actor.view().nodes()] == [1, 2, 3]
