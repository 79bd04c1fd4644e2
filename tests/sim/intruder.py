"""Defines a scenario that sends privileged messages as a worker and anonymously, both directly and on behalf of another
node.

Every such message must be denied and must not reach an actor. Permitted messages must be answered throughout.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trio

from swarm.actors.context import NodeNet
from swarm.ca.identity import Peer, PeerRole
from swarm.model.states import Role
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.testing.sim.machine import SimClock
from swarm.testing.world import World
from swarm.wire.calls import IncomingCall
from swarm.wire.codec import encode_message, get_declaration
from swarm.wire.messages.ca import GetRootCertificate
from swarm.wire.messages.control import GetToken, ListNodes, RemoveNode
from swarm.wire.messages.dispatcher import NodeHeartbeat
from swarm.wire.mux.frames import ASK, encode_caller
from swarm.wire.routing import router
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import open_links

TIMEOUT_S = 10.0
REMOVED_S = 3.0
"""Seconds after a node's removal during which its last calls may still be answered."""
FORBIDDEN: tuple[Request[Any], ...] = (GetToken(Role.MANAGER), ListNodes(), ListNodes(stale=True))


class DenyAllHandler:
    """The intruder's handler for incoming messages, which denies all of them."""

    def handle(self, incoming: IncomingCall) -> None:
        """Deny the message."""
        incoming.fail(SwarmError(ErrorCode.DENIED, "nothing is answered here"))


async def intruder(world: World) -> None:
    """Send every forbidden request to both managers, as a worker and anonymously, both directly and on behalf of a manager."""
    await world.boot(managers=2, workers=1)
    worker, leader = world.nodes["w1"], world.leader
    assert worker.ports is not None and leader is not None
    async with worker.ports.open_net() as net:
        credentials = worker.find_actor("node/node")._node.credentials
        net.set_credentials(credentials)
        await _try_all(world, net, leader.node_id)
        await world.converge(60)
        await _try_removed(world, net)


async def _try_removed(world: World, net: NodeNet) -> None:
    """Check that a node removed while running cannot even send heartbeats, although its certificate is valid for months."""
    await world.ask("m1", RemoveNode(world.nodes["w1"].node_id, force=True))
    await trio.sleep(REMOVED_S)
    entropy = SeededEntropy(f"removed {world.seed}")
    async with open_links(net, DenyAllHandler(), clock=SimClock(), entropy=entropy) as links:
        for name in ("m1", "m2"):
            for _ in range(2):
                link = await links.dial(world.nodes[name].machine.address, timeout_s=TIMEOUT_S)
                await _expect_denied(
                    world, f"a heartbeat of a removed node to {name}", _make_direct_call(link, NodeHeartbeat("any"))
                )
                link.close("done")


async def _try_all(world: World, net: NodeNet, manager_id: str) -> None:
    entropy = SeededEntropy(f"intruder {world.seed}")
    cluster = world.checkers.store.cluster
    assert cluster is not None
    manager = Peer(PeerRole.MANAGER, manager_id, cluster.id)
    async with open_links(net, DenyAllHandler(), clock=SimClock(), entropy=entropy) as links:
        for name in ("m1", "m2"):
            for anonymous in (False, True):
                address = world.nodes[name].machine.address
                link = await links.dial(address, anonymous=anonymous, timeout_s=TIMEOUT_S)
                await link.ref("ca").ask(GetRootCertificate(), timeout_s=TIMEOUT_S)
                for request in FORBIDDEN:
                    await _expect_denied(world, f"{request} to {name}", _make_direct_call(link, request))
                    await _expect_denied(
                        world, f"{request} to {name} in another's name", _make_forwarded_call(link, request, manager)
                    )
                link.close("done")


def _make_direct_call(link: Link, request: Request[Any]) -> Callable[[], Awaitable[object]]:
    async def ask() -> object:
        return await link.ref(get_declaration(request).to).ask(request, timeout_s=TIMEOUT_S)

    return ask


def _make_forwarded_call(link: Link, request: Request[Any], other: Peer) -> Callable[[], Awaitable[object]]:
    async def ask() -> object:
        declared = get_declaration(request)
        connection = link.connection(declared.lane)
        body, caller = encode_message(declared, request), encode_caller(other, "m1:1")
        return await connection.call_and_wait(ASK, declared.tag, body, time_left_s=TIMEOUT_S, caller=caller)

    return ask


async def _expect_denied(world: World, what: str, ask: Callable[[], Awaitable[object]]) -> None:
    try:
        await ask()
    except SwarmError as refusal:
        if refusal.code is not ErrorCode.DENIED:
            world.checkers.fail(f"{what} was refused as {refusal.code.value}: {refusal.text}")
        world.checkers.probe("intruder refused")
        return
    world.checkers.fail(f"{what} was answered")


# --- plants -------------------------------------------------------------------------------------------------------------
def admits_anybody() -> list[tuple[Any, Any, Any]]:
    """The router authorizes every message, regardless of its sender."""

    def open_door(declared: Any, direct: Peer, forwarded: Peer | None, *_: object) -> Peer:
        return direct if forwarded is None else forwarded

    return [(router, "authorize_sender", open_door)]


def believes_whoever_forwards() -> list[tuple[Any, Any, Any]]:
    """The router authorizes a forwarded message as its claimed caller, regardless of who forwarded it."""
    original = router.authorize_sender

    def gullible(declared: Any, direct: Peer, forwarded: Peer | None, cluster_id: str, removed: Any) -> Peer:
        return original(declared, direct if forwarded is None else forwarded, None, cluster_id, removed)

    return [(router, "authorize_sender", gullible)]
