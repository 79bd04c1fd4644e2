"""How the agent selects, keeps and abandons a manager, tested with scripted links."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest
import trio
from attrs import define, field, frozen

from swarm.actors.agent.finder import FORMER_MANAGERS_MAX, ManagerPool
from swarm.ca.identity import Peer, PeerRole
from swarm.model.ids import NodeId
from swarm.ports.network.net import DialError
from swarm.runtime import Actor, ErrorCode, LocalRef, Request, Scope, Subscribe, SwarmError, Turn, handles, open_scope
from swarm.testing.doubles.probe import ProbeRef
from swarm.wire.messages.dispatcher import ManagerAddress


@frozen
class WhoAreYou(Request[str]):
    pass


@frozen
class Follow(Subscribe[str]):
    pass


class Authority(Actor):
    def __init__(self, said: str, refusal: SwarmError | None = None) -> None:
        self.said = said
        self.refusal = refusal

    @handles(WhoAreYou)
    def answer(self, request: WhoAreYou, turn: Turn[str]) -> str:
        if self.refusal is not None:
            raise self.refusal
        return self.said


@define(eq=False)
class FakeLink:
    peer: Peer
    ca: LocalRef | None
    anonymous: bool = False
    reason: str = ""

    @property
    def is_open(self) -> bool:
        return not self.reason

    def ref(self, to: str) -> Any:
        return self.ca

    async def wait_closed(self) -> str:
        await trio.sleep_forever()

    def close(self, reason: str) -> None:
        self.reason = reason


@define
class FakeLinks:
    down: set[str] = field(factory=set)
    authorities: dict[str, LocalRef] = field(factory=dict)
    links: dict[str, FakeLink] = field(factory=dict)
    dialled: list[str] = field(factory=list)

    async def get_or_dial(self, address: str, *, timeout_s: float) -> FakeLink:
        known = self.links.get(address)
        if known is None or not known.is_open:
            known = self.links[address] = await self.dial(address, timeout_s=timeout_s)
        return known

    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> FakeLink:
        await trio.lowlevel.checkpoint()
        self.dialled.append(address)
        if address in self.down:
            raise DialError(f"cannot connect to {address}: refused")
        link = FakeLink(Peer(PeerRole.MANAGER, f"node-{address}"), self.authorities.get(address), anonymous)
        if anonymous:
            self.links[address] = link
        return link


@define
class FakeRouter:
    me: Peer = Peer(PeerRole.WORKER, "me")
    refs: dict[str, Any] = field(factory=dict)

    def local(self, to: str) -> Any:
        return self.refs.get(to, "here")

    def find_local_actor(self, name: str) -> Any:
        return self.refs.get(name)


class SeededEntropy:
    """A deterministic entropy source with a fixed seed."""

    def __init__(self) -> None:
        self.random = random.Random(7)

    def uniform(self, low: float, high: float) -> float:
        return self.random.uniform(low, high)


def make_managers(*addresses: str) -> tuple[ManagerPool, FakeLinks, FakeRouter]:
    links, router = FakeLinks(), FakeRouter()
    entropy: Any = SeededEntropy()
    managers = ManagerPool(links, router, entropy)
    managers.restore_addresses(addresses)
    return managers, links, router


async def test_connect_fails_clearly_when_no_manager_is_known() -> None:
    managers, _, _ = make_managers()
    with pytest.raises(SwarmError, match="no manager addresses are known") as refusal:
        await managers.connect()
    assert refusal.value.code is ErrorCode.UNAVAILABLE


async def test_unreachable_managers_are_listed_in_the_error_and_lose_weight() -> None:
    managers, links, _ = make_managers("a", "b", "c", "d")
    links.down = {"a", "b", "c", "d"}
    with pytest.raises(SwarmError, match="cannot connect to") as refusal:
        await managers.connect()
    assert refusal.value.text.count("refused") == 3  # one attempt dials at most three managers
    links.down = {"a", "b", "c"}
    for _ in range(3):
        try:
            connection = await managers.connect()
            break
        except SwarmError:
            continue
    assert connection.node_id == "node-d"
    connection.release(succeeded=True)
    assert managers.addresses[0] == "d"


async def test_working_link_is_reused_and_failed_link_is_closed() -> None:
    managers, links, _ = make_managers("a", "b")
    first = await managers.connect()
    first.release(succeeded=True)
    second = await managers.connect()
    assert second.node_id == first.node_id and len(links.dialled) == 1
    second.release(succeeded=False)
    (link,) = links.links.values()
    assert link.reason == "trying another manager"


async def test_silent_manager_is_abandoned_although_its_link_is_open() -> None:
    managers, links, _ = make_managers("a", "b")
    first = await managers.connect()
    first.release(succeeded=True, error=SwarmError(ErrorCode.TIMEOUT, "a heartbeat was not answered"))
    (link,) = links.links.values()
    assert link.reason == "trying another manager"


async def test_manager_keeps_its_link_to_a_peer_manager_after_a_failed_session() -> None:
    managers, links, router = make_managers("a")
    router.me = Peer(PeerRole.MANAGER, "me")
    (await managers.connect()).release(succeeded=False)
    (await managers.connect()).release(succeeded=False)
    assert links.links["a"].is_open, "Raft uses it, and what is forwarded"


async def test_manager_selection_follows_the_weights() -> None:
    managers, _, _ = make_managers("good", "bad")
    for _ in range(10):
        managers.observe("good", succeeded=True)
        managers.observe("bad", succeeded=False)
    drawn = Counter(managers._list_addresses_in_dial_order()[0] for _ in range(2000))
    assert drawn["good"] > 1990
    assert all(len(managers._list_addresses_in_dial_order()) == 2 for _ in range(10))


async def test_address_list_is_updated_from_reported_managers() -> None:
    managers, _, _ = make_managers("old", "kept")
    managers.observe("kept", succeeded=False)
    managers.update_managers(
        (
            ManagerAddress(NodeId("1"), "kept"),
            ManagerAddress(NodeId("2"), "new"),
            ManagerAddress(NodeId("me"), "my-own"),
            ManagerAddress(NodeId("3"), ""),
        )
    )
    assert managers.addresses == ("new", "kept", "old")
    managers.update_managers(())  # an empty list changes nothing
    assert managers.addresses == ("new", "kept", "old")


async def test_node_that_missed_many_demotions_finds_a_repromoted_manager() -> None:
    """Regression test: the node dialed only the listed managers, which had all been demoted by then, and never reconnected."""
    managers, links, _ = make_managers("a", "b")
    for now in "bc":
        managers.update_managers((ManagerAddress(NodeId(now), now),))
    drawn = Counter(managers._list_addresses_in_dial_order()[0] for _ in range(2000))
    assert drawn["c"] > 1990, "the listed one, as long as it answers"
    links.down = {"b", "c"}
    assert (await managers.connect()).node_id == "node-a"


async def test_former_manager_addresses_are_eventually_forgotten() -> None:
    managers, _, _ = make_managers("removed")
    for number in range(FORMER_MANAGERS_MAX + 1):
        assert "removed" in managers.addresses
        managers.update_managers((ManagerAddress(NodeId("1"), f"m{number}"),))
    managers.update_managers((ManagerAddress(NodeId("1"), "last"),))
    assert "removed" not in managers.addresses
    assert len(managers.addresses) == 1 + FORMER_MANAGERS_MAX


async def test_leader_hint_is_tried_next_and_only_once() -> None:
    managers, links, _ = make_managers("a", "b")
    connection = await managers.connect()
    connection.release(succeeded=False, error=SwarmError(ErrorCode.NOT_LEADER, "ask the leader", {"leader": "z"}))
    connection = await managers.connect()
    assert connection.node_id == "node-z"
    links.down = {"z"}
    connection.release(succeeded=False)
    connection = await managers.connect()
    assert connection.node_id != "node-z"


async def test_manager_tries_itself_first_then_alternates_with_others() -> None:
    managers, _, router = make_managers("a")
    router.me = Peer(PeerRole.MANAGER, "me")
    here = await managers.connect()
    assert here.node_id == "me" and str(here.dispatcher) == "here"
    here.release(succeeded=False)
    other = await managers.connect()
    assert other.node_id == "node-a"
    other.release(succeeded=False)
    assert (await managers.connect()).node_id == "me"
    lonely, _, alone = make_managers()
    alone.me = router.me
    (await lonely.connect()).release(succeeded=False)
    assert (await lonely.connect()).node_id == "me"


async def start_authority(scope: Scope, name: str, refusal: SwarmError | None = None) -> LocalRef:
    return await scope.start(name, lambda: Authority(name, refusal))


async def test_ca_request_falls_back_to_any_manager(autojump_clock: Any) -> None:
    managers, links, _ = make_managers("a", "b", "c")
    async with open_scope("s") as scope:
        links.down = {"a"}
        links.authorities["b"] = await start_authority(scope, "b", SwarmError(ErrorCode.NOT_LEADER, "not here"))
        links.authorities["c"] = await start_authority(scope, "c")
        for anonymous in (False, True):
            assert await managers.ask_authority(WhoAreYou(), anonymous=anonymous, timeout_s=10) == "c"
        assert links.links["c"].anonymous and links.links["c"].reason == "the request is complete"
        links.down = {"a", "c"}
        with pytest.raises(SwarmError, match="not here"):
            await managers.ask_authority(WhoAreYou(), anonymous=True, timeout_s=10)


async def test_ca_denial_is_not_retried(autojump_clock: Any) -> None:
    managers, links, _ = make_managers("a", "b")
    async with open_scope("s") as scope:
        for name in "ab":
            links.authorities[name] = await start_authority(scope, name, SwarmError(ErrorCode.DENIED, "removed"))
        with pytest.raises(SwarmError, match="removed"):
            await managers.ask_authority(WhoAreYou(), anonymous=False, timeout_s=10)
        assert len(links.dialled) == 1


async def test_manager_asks_its_own_ca_first(autojump_clock: Any) -> None:
    managers, links, router = make_managers("a")
    router.me = Peer(PeerRole.MANAGER, "me")
    async with open_scope("s") as scope:
        router.refs["ca"] = await start_authority(scope, "here")
        links.authorities["a"] = await start_authority(scope, "a")
        assert await managers.ask_authority(WhoAreYou(), anonymous=False, timeout_s=10) == "here"
        router.refs["ca"] = await start_authority(scope, "weak", SwarmError(ErrorCode.UNAVAILABLE, "no leader"))
        assert await managers.ask_authority(WhoAreYou(), anonymous=False, timeout_s=10) == "a"


async def test_manager_with_an_expired_certificate_asks_its_own_ca_directly(autojump_clock: Any) -> None:
    managers, links, router = make_managers("a")
    router.me = Peer(PeerRole.MANAGER, "me")
    async with open_scope("s") as scope:
        links.authorities["a"] = await start_authority(scope, "a")
        assert await managers.ask_authority(WhoAreYou(), anonymous=True, timeout_s=10) == "a"
        router.refs["ca"] = await start_authority(scope, "own")
        assert await managers.ask_authority(WhoAreYou(), anonymous=True, timeout_s=10) == "own"


async def test_stream_from_a_silent_leader_is_reopened(autojump_clock: Any) -> None:
    """A leader that loses power never closes its streams. Each new stream may reach a different leader."""
    managers, _, router = make_managers()
    leader, heard = ProbeRef("images"), list[str]()
    router.me, router.refs = Peer(PeerRole.MANAGER, "me"), {"images": leader}
    async with trio.open_nursery() as nursery:

        async def follow() -> None:
            await managers.follow_leader("images", Follow(), heard.append, window=1)

        nursery.start_soon(follow)
        await trio.sleep(1)
        for at in range(3):  # one stream is enough as long as the leader keeps sending
            assert leader.pipes[0].offer(str(at))
            await trio.sleep(40)
        assert heard == ["0", "1", "2"] and len(leader.pipes) == 1
        await trio.sleep(10)
        assert len(leader.pipes) == 2 and leader.pipes[0].closed
        leader.pipes[1].fail(SwarmError(ErrorCode.UNAVAILABLE, "it steps down"))
        await trio.sleep(10)
        leader.pipes[2].close()
        await trio.sleep(10)
        assert len(leader.pipes) == 4
        nursery.cancel_scope.cancel()
