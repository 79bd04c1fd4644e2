"""Following cluster events in a simulated cluster that loses its leader."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.control.streams.event_watch import follow_events
from swarm.model.changes import Create
from swarm.model.ids import Version
from swarm.model.objects import Network
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.plan.cluster_events import ClusterEvent
from swarm.plan.journal import Journal
from swarm.runtime import open_scope
from swarm.testing.doubles.local_store import CommitExternalTransaction, LocalStoreActor
from swarm.testing.sim.machine import SimClock
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, RemoveService
from swarm.wire.messages.events import EventBatch, FollowEvents
from tests.plan.requests.world import World as LocalWorld


async def read_first_events(world: World, node: str, request: FollowEvents, count: int) -> list[ClusterEvent]:
    """Return the first events that a reader receives, at least `count` of them."""
    found: list[ClusterEvent] = []
    with trio.fail_after(60):
        async with world.stream(node, request) as items:
            async for item in items:
                found += item.events
                if len(found) >= count:
                    return found
    raise AssertionError("the stream has ended")


def test_a_reader_continues_at_another_leader_without_loss() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=0)
        await world.converge(within_s=60)
        web = ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))), Replicated(2))
        await world.ask("m1", CreateService(web))
        await world.converge(within_s=60)
        before = await read_first_events(world, "m1", FollowEvents(after_index=0), 6)
        leader = world.leader
        assert leader is not None
        await world.stop(leader.name)
        world.start(leader.name)
        await leader.ready.wait()
        await world.converge(within_s=60)
        assert world.leader is not None and world.leader is not leader
        other = world.leader.name
        again = await read_first_events(world, other, FollowEvents(after_index=0), 6)
        assert again[:6] == before[:6], "every manager has the same events at the same positions"
        half = before[2]
        rest = await read_first_events(world, other, FollowEvents(after_index=half.index, after_number=half.number), 3)
        assert rest[:3] == before[3:6]
        await world.ask(other, RemoveService("web"))
        removed = [
            event
            for event in await read_first_events(world, other, FollowEvents(after_index=0), 7)
            if event.action == "remove"
        ]
        assert [(event.name, event.by) for event in removed] == [("web", other)]

    assert run_world("events", story).violations == []


def test_stream_ends_at_the_until_time() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        now = world.nodes["m1"].machine.clock.now()
        async with world.stream("m1", FollowEvents(since=now, until=now)) as items:
            found = [event async for item in items for event in item.events]
        assert found == []

    assert run_world("until", story).violations == []


class Reader(list[EventBatch]):
    """A sink that accepts and records every item."""

    async def send(self, item: EventBatch) -> None:
        await trio.lowlevel.checkpoint()
        self.append(item)

    def on_close(self, callback: object) -> None:
        """Never closed."""


async def test_a_reader_knows_its_position_and_whether_events_are_missing(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr("swarm.plan.journal.JOURNAL_EVENTS_MAX", 2)
    local, journal, reader = LocalWorld(), Journal(), Reader()

    def commit(*names: str) -> None:
        for name in names:
            index = Version(local.store.version + 1)
            group = (Create(Network(name, index, f"10.{index}.0.0/16")),)
            _, changes = local.store.apply([group], index)
            journal.record(local.store, [group], changes, index)

    commit("first")
    begun = journal.newest
    async with open_scope("test") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(local.store))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow_events, store, lambda: journal, FollowEvents(), SimClock(), reader)
            await trio.sleep(1)
            assert reader == [EventBatch((), False, *begun)], "a reader without events can continue as well"
            commit("second", "third", "fourth")
            await store.ask(CommitExternalTransaction((Create(Network("wakes", 99, "10.99.0.0/16")),)), timeout_s=5)
            await trio.sleep(1)
            assert [event.name for event in reader[-1].events] == ["third", "fourth"]
            assert reader[-1].missed and (reader[-1].index, reader[-1].number) == journal.newest
            nursery.cancel_scope.cancel()
