"""Tests when a request to a node goes on to the next manager, and which requests a manager relays."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
from attrs import define, field

import swarm.wire.messages.all  # noqa: F401  # declares every message
from swarm.actors.manager.relay import NodeRelay
from swarm.actors.node_calls import RELAY_RULES, NodeNotConnected, RelayRule, ask_node, stream_node, unwrap_request
from swarm.ca.identity import PeerRole
from swarm.executors.base import LogOptions
from swarm.model.ids import NodeId, NodeNumber, TaskId
from swarm.runtime import open_scope
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.codec import get_declaration
from swarm.wire.messages.data_mounts import DeleteAnonymousVolume
from swarm.wire.messages.doctor import ExamineNode, ProbeConnectivity, ProbeServices
from swarm.wire.messages.node import ReadLogs
from swarm.wire.messages.relays import RelayLogs, RelayRequest
from swarm.wire.messages.traffic import NodeLogPage, ReadNodeLog
from swarm.wire.messages.volume_moves import MeasureDirectories
from swarm.wire.registry import MANAGERS, At, list_declarations

NODE = NodeId("w1")
PROBE = ReadLogs((), LogOptions())
READ, WRITE = MeasureDirectories("data", wants_sizes=False), DeleteAnonymousVolume("data")


@define
class FakeLinks:
    """A manager's links: one actor on each linked node, and one on each other manager."""

    nodes: dict[NodeId, Any] = field(factory=dict)
    managers: list[Any] = field(factory=list)

    def find_actor(self, node_id: NodeId, name: str) -> Any:
        return self.nodes.get(node_id)

    def list_manager_actors(self, name: str) -> list[Any]:
        return self.managers


@define
class FakePeer:
    """A remote actor that fails with `code` if one is given. A stream first sends `reply`, unless it is None."""

    code: ErrorCode | None = None
    reply: Any = None
    received: list[object] = field(factory=list)

    async def ask(self, request: object, *, timeout_s: float) -> Any:
        self.received.append(request)
        if self.code is not None:
            raise SwarmError(self.code, "the peer's reason")
        return self.reply

    @asynccontextmanager
    async def stream(self, request: object, *, window: int) -> AsyncIterator[AsyncIterator[Any]]:
        if request in (PROBE, RelayLogs(NODE, PROBE)):  # a failed probe leaves the managers in the order given
            raise NodeNotConnected

        async def iter_items() -> AsyncIterator[Any]:
            if self.reply is not None:
                yield self.reply
            await self.ask(request, timeout_s=1)

        yield iter_items()


@asynccontextmanager
async def open_relay(links: FakeLinks) -> AsyncIterator[Any]:
    async with open_scope("manager") as scope:
        yield await scope.start("relay", lambda: NodeRelay(links))


@pytest.mark.parametrize(
    ("message", "expected"),
    [(WRITE, {"NOT_FOUND", "INVALID"}), (READ, {"NOT_FOUND", "INVALID", "UNAVAILABLE", "TIMEOUT", "ACTOR_DIED"})],
)
async def test_errors_after_which_the_next_manager_is_tried(message: Any, expected: set[str]) -> None:
    for code in ErrorCode:
        second = FakePeer()
        with suppress(SwarmError):
            await ask_node(FakeLinks({}, [FakePeer(code), second]), NODE, message, timeout_s=1)
        assert bool(second.received) == (code.name in expected), code


@pytest.mark.parametrize("code", [ErrorCode.NOT_FOUND, ErrorCode.INVALID, ErrorCode.UNAVAILABLE])
async def test_error_of_the_node_is_final_on_both_routes(code: ErrorCode) -> None:
    node, other = {NODE: FakePeer(code)}, FakePeer()
    async with open_relay(FakeLinks(node)) as relay:
        for links in (FakeLinks(node, [other]), FakeLinks({}, [relay, other])):
            with pytest.raises(SwarmError, match="the peer's reason"):
                await ask_node(links, NODE, WRITE, timeout_s=60)
    assert other.received == []


async def test_failed_manager_is_reported_instead_of_a_missing_link() -> None:
    links = FakeLinks({}, [FakePeer(ErrorCode.TIMEOUT), FakePeer(ErrorCode.NOT_FOUND)])
    with pytest.raises(SwarmError) as failed:
        await ask_node(links, NODE, READ, timeout_s=1)
    assert failed.value.code is ErrorCode.TIMEOUT


async def test_stream_changes_its_route_only_before_the_first_item() -> None:
    peers = [FakePeer(ErrorCode.UNAVAILABLE), FakePeer(ErrorCode.UNAVAILABLE, "line"), FakePeer(reply="again")]
    items: list[object] = []

    async def consume(item: object) -> None:
        items.append(item)

    with pytest.raises(SwarmError):
        await stream_node(FakeLinks({}, peers), NODE, ReadLogs((TaskId("t"),), LogOptions()), consume, window=1)
    assert items == ["line"]


@pytest.mark.parametrize(
    "message", [READ, WRITE, ExamineNode(), ProbeServices(images=("a",)), ProbeConnectivity(NodeNumber(1), ())]
)
async def test_relay_delivers_the_same_request_and_only_over_its_own_links(message: Any) -> None:
    node, third = FakePeer(), FakePeer()
    async with open_relay(FakeLinks({NODE: node}, [third])) as relay:
        await ask_node(FakeLinks({}, [relay]), NODE, message, timeout_s=60)
        with pytest.raises(NodeNotConnected):
            await ask_node(FakeLinks({}, [relay]), NodeId("w2"), message, timeout_s=60)
    assert (node.received, third.received) == ([message], [])


async def test_generic_relay_returns_the_decoded_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(RELAY_RULES, ReadNodeLog, RelayRule(is_idempotent=True))
    page = NodeLogPage(("line",), 5)
    async with open_relay(FakeLinks({NODE: FakePeer(reply=page)})) as relay:
        assert await ask_node(FakeLinks({}, [relay]), NODE, ReadNodeLog(NODE, 1), timeout_s=60) == page


def test_generic_relay_carries_only_what_its_sender_could_send_directly() -> None:
    assert get_declaration(RelayRequest(NODE, "", b"")).roles == MANAGERS
    for declaration in list_declarations():
        if declaration.cls in RELAY_RULES:
            assert declaration.at is At.NODE and PeerRole.MANAGER in declaration.roles
        is_relayed = declaration.cls in RELAY_RULES and RELAY_RULES[declaration.cls].wrap is RelayRule(True).wrap
        with pytest.raises(SwarmError, match="cannot be read" if is_relayed else "cannot relay"):
            unwrap_request(RelayRequest(NODE, declaration.tag, b""))


@pytest.mark.parametrize("tag", ["", "unknown", "volumes.delete_anonymous@999"])
def test_generic_relay_refuses_a_request_of_a_newer_version(tag: str) -> None:
    with pytest.raises(SwarmError, match="cannot relay") as refused:
        unwrap_request(RelayRequest(NODE, tag, b""))
    assert refused.value.code is ErrorCode.INVALID
