"""Tests that the store without Raft sends its watchers no more than the real store does."""

from __future__ import annotations

import trio

from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.model.changes import Create, Kind
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.store.store import Store
from swarm.runtime.scope import open_scope
from swarm.testing.doubles.local_store import LocalStoreActor


async def test_watcher_receives_only_the_tables_it_subscribed_to(autojump_clock: object) -> None:
    async with open_scope("test") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(Store()))
        services, nodes = WatchStore(frozenset({Kind.SERVICE})), WatchStore(frozenset({Kind.NODE}))
        async with store.stream(services) as of_services, store.stream(nodes) as of_nodes:
            openings: list[Committed] = [await of_services.receive(), await of_nodes.receive()]
            assert all(committed.is_initial for committed in openings)
            await store.ask(ProposeChanges(((Create(Node(NodeId("a"))),),)), timeout_s=1)
            committed: Committed = await of_nodes.receive()
            assert [event.kind for event in committed.events] == [Kind.NODE]
            with trio.move_on_after(1) as silence:
                await of_services.receive()
            assert silence.cancelled_caught
