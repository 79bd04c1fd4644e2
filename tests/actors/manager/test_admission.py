"""Which links are closed when a node is removed or demoted in the store."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing
from attrs import evolve

from swarm.actors.manager.admission import PeerAdmission
from swarm.actors.manager.listener import CloseLinks
from swarm.actors.store.messages import Committed
from swarm.ca.identity import Peer, PeerRole
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import ClusterId, Instant, NodeId, Version
from swarm.model.objects import Cluster, Node
from swarm.model.states import Role
from swarm.model.store.store import Store
from swarm.model.users import User, UserRole
from swarm.runtime.actor import Actor, handles
from swarm.runtime.scope import open_scope
from swarm.runtime.turn import Turn
from swarm.testing.doubles.local_store import CommitExternalTransaction, LocalStoreActor


class Listener(Actor):
    """A fake listener that records the requests to close links."""

    def __init__(self) -> None:
        self.ended: list[tuple[tuple[str, ...], str]] = []

    @handles(CloseLinks)
    def end(self, message: CloseLinks, turn: Turn[None]) -> None:
        self.ended.append((message.node_ids, message.reason))


async def test_links_are_closed_based_on_the_latest_store_state(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Regression test: a starting manager replayed an old demotion and closed its links to a node that had since been
    promoted again.
    """
    actor, listener = LocalStoreActor(Store()), Listener()
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: actor)
        ends = await scope.start("listener", lambda: listener)
        router, links = cast("Any", SimpleNamespace()), cast("Any", SimpleNamespace())
        await scope.start("admission", lambda: PeerAdmission(store, ends, router, links))
        await trio.testing.wait_all_tasks_blocked()
        names = [NodeId("demoted"), NodeId("promoted-again"), NodeId("removed")]
        await store.ask(
            CommitExternalTransaction(tuple(Create(Node(name, role=Role.MANAGER)) for name in names)), timeout_s=1
        )

        async def give(name: NodeId, role: Role) -> None:
            node = actor.store.node(name)
            assert node is not None
            assert await store.ask(CommitExternalTransaction((Update(evolve(node, role=role)),)), timeout_s=1) is None

        await give(names[0], Role.WORKER)
        await give(names[1], Role.WORKER)
        await give(names[1], Role.MANAGER)
        refused = Create(Cluster(ClusterId("c"), removed_nodes={names[2]: 5.0}))
        await store.ask(CommitExternalTransaction((refused, Delete(Kind.NODE, names[2]))), timeout_s=1)
        await trio.testing.wait_all_tasks_blocked()
        assert names[2] in router.removed, "at once: its links end only after a farewell"
        await trio.sleep(3)
    told = dict(listener.ended)
    assert sorted(told) == [("demoted",), ("removed",)]
    assert "swarm leave --force" in told[("removed",)], "the way out, also when the manager heard late of the removal"


class Links:
    """A fake link table that tracks which users' links are still open."""

    def __init__(self, *people: str) -> None:
        self.open = [SimpleNamespace(peer=Peer(PeerRole.PERSON, name, "c")) for name in people]

    def close_where(self, condition: Any, reason: str) -> None:
        self.open = [link for link in self.open if not condition(link)]

    @property
    def names(self) -> list[str]:
        return [link.peer.node_id for link in self.open]


def test_user_streams_close_on_permission_changes_even_via_a_snapshot() -> None:
    """Regression test: a lagging manager learned of a removal from a snapshot, without events, and let the removed user
    keep reading.
    """
    anna, vic = User("anna", UserRole.DEPLOYER, ("shop",)), User("vic")
    links, store = Links("anna", "vic", "mia"), Store()
    admission = PeerAdmission(cast("Any", None), cast("Any", None), cast("Any", SimpleNamespace()), cast("Any", links))

    def becomes(*people: User) -> list[str]:
        before = store.cluster
        change = (
            Create(Cluster(ClusterId("c"), people=people)) if before is None else Update(evolve(before, people=people))
        )
        index = Version(store.version + 1)
        store.apply([(change,)], index)
        admission.handle_committed(Committed(store, (), index), cast("Any", None))
        return links.names

    assert becomes(anna, vic, User("mia")) == ["anna", "vic", "mia"]
    assert becomes(evolve(anna, token="t"), vic, User("mia")) == ["anna", "vic", "mia"], (
        "an invitation changes no right"
    )
    assert becomes(anna, vic) == ["anna", "vic"], "removed"
    assert becomes(evolve(anna, access=UserRole.VIEWER, stacks=()), vic) == ["vic"], "another role"
    assert becomes(evolve(vic, since=Instant(5.0))) == [], "logins that were ended"
