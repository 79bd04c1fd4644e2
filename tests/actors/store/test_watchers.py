"""Tests the store's watch streams and read barriers."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.actors.raft.messages import InstallSnapshot
from swarm.actors.store.messages import ReadBarrier, WatchStore
from swarm.actors.store.proposals import ENTRY_CHANGES_MAX
from swarm.model.changes import Create, Kind
from swarm.model.objects import Cluster, Node
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import LOCAL_CALLER, NO_CHAIN, NO_DEADLINE
from swarm.runtime.turn import Later
from tests.actors.store.scripted_raft import Commit, gather_results, make_node_transactions, open_store_harness


async def test_watcher_sees_each_committed_batch_once(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        await it.commit(*make_node_transactions(1))
        async with it.ref.stream(WatchStore(), window=8) as inlet:
            first = await inlet.receive()
            assert (first.events, first.index) == ((), 1)
            await it.commit((Create(Node("a")),), (Create(Node("a")),))
            await it.commit((Create(Node("b")),))
            seen = [await inlet.receive() for _ in range(2)]
            assert [[event.object.id for event in one.events] for one in seen] == [["a"], ["b"]]
            assert [one.index for one in seen] == [2, 3]
            with trio.move_on_after(1) as nothing_more:
                await inlet.receive()
            assert nothing_more.cancelled_caught


async def test_filtered_watcher_skips_batches_without_its_tables(autojump_clock: object) -> None:
    async with open_store_harness() as it, it.ref.stream(WatchStore(frozenset({Kind.CLUSTER})), window=8) as inlet:
        assert (await inlet.receive()).is_initial
        await it.commit((Create(Node("a")),))
        await it.commit((Create(Node("b")), Create(Cluster("c1"))))
        seen = await inlet.receive()
        assert [event.object.id for event in seen.events] == ["b", "c1"]
        assert seen.index == 2


async def test_burst_is_delivered_to_watchers_in_slices(autojump_clock: object) -> None:
    """Watchers are notified at the end of each turn, so the view is never more than one turn ahead of the events."""
    async with open_store_harness() as it, it.ref.stream(WatchStore(), window=64) as inlet:
        await inlet.receive()
        async with trio.open_nursery() as nursery:
            results: list[object] = []

            async def ask() -> None:
                results.append(await it.propose(*make_node_transactions(5 * ENTRY_CHANGES_MAX)))

            nursery.start_soon(ask)
            while len(it.raft.waiting) < 5:
                await trio.lowlevel.checkpoint()
            await it.raft_ref.ask(Commit(), timeout_s=5)
            counts = []
            while sum(counts) < 5 * ENTRY_CHANGES_MAX:
                counts.append(len((await inlet.receive()).events))
            assert counts == [ENTRY_CHANGES_MAX] * 5
            while not results:
                await trio.lowlevel.checkpoint()


async def test_slow_watcher_gets_overrun_without_affecting_others(autojump_clock: object) -> None:
    async with (
        open_store_harness() as it,
        it.ref.stream(WatchStore(), window=1) as slow,
        it.ref.stream(WatchStore(), window=9) as fast,
    ):
        for name in "abc":
            await it.commit((Create(Node(name)),))
        assert (await slow.receive()).events == ()
        with pytest.raises(SwarmError) as overrun:
            while True:
                await slow.receive()
        assert overrun.value.code == ErrorCode.OVERRUN
        assert [len((await fast.receive()).events) for _ in range(4)] == [0, 1, 1, 1]


async def test_closed_watcher_is_removed(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        async with it.ref.stream(WatchStore()) as inlet:
            await inlet.receive()
            assert len(it.actor._watchers) == 1
        await trio.testing.wait_all_tasks_blocked()
        assert not it.actor._watchers


async def test_read_waits_until_earlier_commits_are_applied(autojump_clock: object) -> None:
    async with open_store_harness() as it, trio.open_nursery() as nursery:
        it.raft.read_ahead = 1
        views: list[object] = []

        async def read() -> None:
            views.append(await it.ref.ask(ReadBarrier(), timeout_s=5))

        nursery.start_soon(read)
        await trio.testing.wait_all_tasks_blocked()
        assert views == []
        await it.commit(*make_node_transactions(1))
        await trio.testing.wait_all_tasks_blocked()
        assert views == [it.actor.view()] and views[0].node("n0") is not None


async def test_reads_share_read_index_but_not_one_requested_earlier(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        answers = await gather_results(*[lambda: it.ref.ask(ReadBarrier(), timeout_s=5)] * 50)
        assert answers == [it.actor.view()] * 50
        assert it.raft.reads == 2


async def test_read_index_from_before_crash_does_not_answer_later_read(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        held: list[Later[int]] = []
        it.raft.held = held
        views: list[object] = []

        def read() -> None:
            it.ref.deliver(
                ReadBarrier(),
                caller=LOCAL_CALLER,
                deadline=NO_DEADLINE,
                chain=NO_CHAIN,
                on_done=lambda call: views.append(call.value),
            )

        read()
        await trio.testing.wait_all_tasks_blocked()
        it.ref.offer(InstallSnapshot(9, 1, (b"nonsense",)))
        read()
        held.pop().answer(0)
        await trio.sleep(5)
        assert views == [None]
        held.pop().answer(1)
        await trio.testing.wait_all_tasks_blocked()
        assert views == [None]
        await it.commit(*make_node_transactions(1))
        await trio.testing.wait_all_tasks_blocked()
        assert views == [None, it.actor.view()]


async def test_read_without_quorum_fails(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        it.raft.read_error = SwarmError(ErrorCode.UNAVAILABLE, "no leader is known")
        with pytest.raises(SwarmError, match="no leader is known"):
            await it.ref.ask(ReadBarrier(), timeout_s=5)
        it.raft.read_error = None
        assert await it.ref.ask(ReadBarrier(), timeout_s=5) is it.actor.view()
