"""Whose links end when the store says that a node was removed or demoted."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing
from attrs import evolve

from swarm.actors.manager.admission import Admission
from swarm.actors.manager.listener import EndLinks
from swarm.actors.store.messages import Committed
from swarm.ca.identity import Peer, PeerRole
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import ClusterId, Instant, NodeId, Version
from swarm.model.objects import Cluster, Node
from swarm.model.states import Role
from swarm.model.store.store import Store
from swarm.model.users import Access, Person
from swarm.runtime.actor import Actor, on
from swarm.runtime.scope import open_scope
from swarm.runtime.turn import Turn
from swarm.testing.doubles.local_store import LocalStoreActor, Replay


class Listener(Actor):
    """Notes whose links are to end."""

    def __init__(self) -> None:
        self.ended: list[tuple[tuple[str, ...], str]] = []

    @on(EndLinks)
    def end(self, message: EndLinks, turn: Turn[None]) -> None:
        self.ended.append((message.node_ids, message.reason))


async def test_links_end_as_the_store_says_after_all_that_it_has_applied(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """A manager that started met a demotion of long ago, and ended its links to one that had been promoted again since."""
    actor, listener = LocalStoreActor(Store()), Listener()
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: actor)
        ends = await scope.start("listener", lambda: listener)
        router, links = cast("Any", SimpleNamespace()), cast("Any", SimpleNamespace())
        await scope.start("admission", lambda: Admission(store, ends, router, links))
        await trio.testing.wait_all_tasks_blocked()
        names = [NodeId("demoted"), NodeId("promoted-again"), NodeId("removed")]
        await store.ask(Replay(tuple(Create(Node(name, role=Role.MANAGER)) for name in names)), timeout_s=1)

        async def give(name: NodeId, role: Role) -> None:
            node = actor.store.node(name)
            assert node is not None
            assert await store.ask(Replay((Update(evolve(node, role=role)),)), timeout_s=1) is None

        await give(names[0], Role.WORKER)
        await give(names[1], Role.WORKER)
        await give(names[1], Role.MANAGER)
        refused = Create(Cluster(ClusterId("c"), removed_nodes={names[2]: 5.0}))
        await store.ask(Replay((refused, Delete(Kind.NODE, names[2]))), timeout_s=1)
        await trio.testing.wait_all_tasks_blocked()
        assert names[2] in router.removed, "at once: its links end only after a farewell"
        await trio.sleep(3)
    told = dict(listener.ended)
    assert sorted(told) == [("demoted",), ("removed",)]
    assert "swarm leave --force" in told[("removed",)], "the way out, also when the manager heard late of the removal"


class Links:
    """Remembers whose links were closed."""

    def __init__(self, *people: str) -> None:
        self.open = [SimpleNamespace(peer=Peer(PeerRole.PERSON, name, "c")) for name in people]

    def close_where(self, condition: Any, reason: str) -> None:
        self.open = [link for link in self.open if not condition(link)]

    @property
    def names(self) -> list[str]:
        return [link.peer.node_id for link in self.open]


def test_streams_of_people_end_when_their_rights_change_also_after_a_snapshot() -> None:
    """A manager that was behind learnt of a removal by a snapshot, without events, and let the removed user read on."""
    anna, vic = Person("anna", Access.DEPLOYER, ("shop",)), Person("vic")
    links, store = Links("anna", "vic", "mia"), Store()
    admission = Admission(cast("Any", None), cast("Any", None), cast("Any", SimpleNamespace()), cast("Any", links))

    def becomes(*people: Person) -> list[str]:
        before = store.cluster
        change = (
            Create(Cluster(ClusterId("c"), people=people)) if before is None else Update(evolve(before, people=people))
        )
        index = Version(store.version + 1)
        store.apply([(change,)], index)
        admission.heed(Committed(store, (), index), cast("Any", None))
        return links.names

    assert becomes(anna, vic, Person("mia")) == ["anna", "vic", "mia"]
    assert becomes(evolve(anna, token="t"), vic, Person("mia")) == ["anna", "vic", "mia"], (
        "an invitation changes no right"
    )
    assert becomes(anna, vic) == ["anna", "vic"], "removed"
    assert becomes(evolve(anna, access=Access.VIEWER, stacks=()), vic) == ["vic"], "another role"
    assert becomes(evolve(vic, since=Instant(5.0))) == [], "logins that were ended"
