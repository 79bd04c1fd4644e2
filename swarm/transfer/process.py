"""The process itself: `python -m swarm.transfer.process ENGINE_SOCKET FOLDER`.

It is a process of its own because moving an image takes most of a core, and heartbeats must not wait for that. The daemon
sends its listening sockets, then orders as lines of JSON, and each gets any number of texts and one result. It ends with the
daemon, or when the daemon has heard that it has no work.
"""

from __future__ import annotations

import json
import logging
import os
import resource
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, cast
from weakref import WeakKeyDictionary

import trio
from attrs import asdict

from swarm.ca.certificates import CertificateError
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.http.exchange import Limits
from swarm.http.server import Server
from swarm.http.values import Answer, HttpRequest
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import disk
from swarm.ports.storage.blobs import BlobBroken, Blobs, NoRoom
from swarm.transfer.client import DESCRIPTOR, RECORD, is_full
from swarm.transfer.engine import EngineError, LocalEngine, Login, NoEngine
from swarm.transfer.images.blob_exchange import Peers, Unreachable
from swarm.transfer.images.catalog import KnownImage, Record
from swarm.transfer.images.image_transfer import NotHere, Transfer
from swarm.transfer.images.registry import LIMITS, Registry
from swarm.transfer.volumes.failover import Recovery
from swarm.transfer.volumes.migration import PREFIX, Turns, VolumeCopies, carried_out
from swarm.transfer.volumes.replication import PREFIX as COPIES_PREFIX
from swarm.transfer.volumes.replication import MomentCopies
from swarm.wire.addresses import split_address
from swarm.wire.websocket.tls import client_context, drops_root, peer_of_stream, server_context
from swarm.wire.websocket.tls_stream import TlsStream

log = logging.getLogger("swarm.images")

PASSWORD_BYTES = 32
HANDSHAKE_S = 10.0
PEER_LIMITS = Limits(connections=1_000, idle_s=30.0)
KEEP_S = 600.0
"""Layers on their way are deleted so long after their last reader."""
CHECK_S = 30.0
IDLE_S = 60.0
"""Without an order for so long, and without layers on their way, it may end."""
SOCKETS_MAX = 8
NODES = frozenset({PeerRole.WORKER, PeerRole.MANAGER})


class PeerStream(TlsStream):
    """TLS for an HTTP server, which closes one direction after a last answer. TLS 1.3 has no such state here."""

    async def send_eof(self) -> None:
        """Does nothing: the stream is closed soon."""


class Door:
    """Connects this node with others of its cluster, except removed ones. Images and volumes both pass through here."""

    def __init__(self) -> None:
        self._cluster = ""
        self._server: ssl.SSLContext
        self._client: ssl.SSLContext
        self._open = trio.Event()
        self._roots = b""
        self._removed: frozenset[str] = frozenset()
        self._connections: WeakKeyDictionary[trio.SocketStream, str] = WeakKeyDictionary()
        """Maps each connection to the peer's node ID, which is empty during the handshake."""

    def use(self, order: Mapping[str, Any]) -> None:
        """Use this certificate and this list of removed nodes from now on, and end the connections that they rule out."""
        found = Credentials(*(order[name].encode() for name in ("certificate", "key", "roots")))
        self._cluster = order["cluster"]
        self._server, self._client = server_context(found), client_context(found, anonymous=False)
        self._removed = frozenset(order["removed"])
        is_root_dropped, self._roots = drops_root(self._roots, found.root_pem), found.root_pem
        for raw, node_id in [*self._connections.items()]:
            if is_root_dropped or node_id in self._removed:
                # Unlike `close`, this looks like a disconnect by the peer, which every user of the stream handles.
                with suppress(OSError):
                    raw.socket.shutdown(socket.SHUT_RDWR)
        self._open.set()

    async def dial(self, address: str) -> trio.abc.Stream:
        """A connection to another node."""
        raw = await trio.open_tcp_stream(*split_address(address))
        return await self._checked(raw, PeerStream(raw, self._client))

    async def take(self, raw: trio.SocketStream) -> PeerStream:
        """The other side of it."""
        await self._open.wait()
        return await self._checked(raw, PeerStream(raw, self._server, server_side=True))

    async def _checked(self, raw: trio.SocketStream, stream: PeerStream) -> PeerStream:
        """The stream after its handshake. Raises `BrokenResourceError` unless a node of this cluster is at the other end."""
        is_known = False
        self._connections[raw] = ""
        try:
            await stream.do_handshake()
            peer = peer_of_stream(stream.session)
            self._connections[raw] = peer.node_id
            is_known = peer.role in NODES and peer.cluster_id == self._cluster and peer.node_id not in self._removed
        except CertificateError:
            pass
        finally:
            if not is_known:
                await trio.aclose_forcefully(stream)
        if not is_known:
            raise trio.BrokenResourceError("it is no node of this cluster")
        return stream


async def _serve_peers(
    door: Door, peers: Peers, volumes: VolumeCopies, copies: MomentCopies, listeners: Sequence[trio.SocketListener]
) -> None:
    async def answer(request: HttpRequest) -> Answer:
        if request.path.startswith(COPIES_PREFIX):
            return await copies.answer(request)
        return await (volumes if request.path.startswith(PREFIX) else peers).answer(request)

    server = Server(answer, PEER_LIMITS)

    async def take(raw: trio.SocketStream) -> None:
        stream = None
        with trio.move_on_after(HANDSHAKE_S):
            try:
                stream = await door.take(raw)
            except (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
                return
        if stream is None:
            await trio.aclose_forcefully(raw)
            return
        await server.take(cast("trio.abc.HalfCloseableStream", stream))

    await trio.serve_listeners(take, [*listeners])


async def _open_registry(path: Path) -> tuple[trio.SocketListener, Login]:
    """The port for the engine, and its password. The engine remembers by both what it has pushed, so they stay the same. If
    another program has taken the port, it may also know the password."""
    entropy = SystemEntropy()
    known: dict[str, Any] = (
        json.loads(disk.read_bytes(str(path))) if disk.is_file(str(path)) else {"port": 0, "password": ""}
    )
    try:
        (listener,) = await trio.open_tcp_listeners(known["port"], host="127.0.0.1")
    except OSError:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = int(listener.socket.getsockname()[1])
    if port != known["port"]:
        known = {"port": port, "password": entropy.bytes(PASSWORD_BYTES).hex()}
        disk.replace_bytes(str(path), json.dumps(known).encode())
    return listener, Login(port, known["password"])


class Orders:
    """Carries out the daemon's orders."""

    def __init__(
        self,
        transfer: Transfer,
        engine: LocalEngine,
        port: int,
        volumes: VolumeCopies,
        copies: MomentCopies,
        recovery: Recovery,
    ) -> None:
        self._transfer = transfer
        self._reading = {"give-volume": volumes.give, "give-copy": copies.give}
        self._writing = {
            "take-volume": volumes.take,
            "end-move": volumes.end,
            "take-copy": copies.take,
            "use-copy": recovery.use,
            "set-aside": recovery.set_aside,
        }
        """The orders about volumes. Those that write take turns."""
        self._turns = Turns()
        self._engine = engine
        self._port = port
        self._under_way = 0
        self._worked_at = trio.current_time()

    @property
    def is_idle(self) -> bool:
        """Whether the last order was done a while ago. Questions are none."""
        return not self._under_way and trio.current_time() > self._worked_at + IDLE_S

    async def run(self, order: Mapping[str, Any], say: Callable[[str], None]) -> dict[str, Any]:
        """The result of an order. An error has a `kind` by which the daemon knows what helps."""
        is_work = order["do"] != "held"
        self._under_way += is_work
        try:
            return await self._carry_out(order, say)
        except NotHere as error:
            return {"error": str(error), "kind": "missing"}
        except NoRoom as error:
            return {"error": str(error), "kind": "room"}
        except Unreachable as error:
            return {"error": str(error), "kind": "unreachable"}
        except (BlobBroken, NoEngine) as error:
            return {"error": str(error), "kind": "later"}
        except EngineError as error:
            return {"error": str(error), "kind": "refused"}
        finally:
            self._under_way -= is_work
            if is_work:
                self._worked_at = trio.current_time()

    async def _carry_out(self, order: Mapping[str, Any], say: Callable[[str], None]) -> dict[str, Any]:
        transfer = self._transfer
        match order["do"]:
            case "offer":
                return {"image": _plain(await transfer.offer(order["image"], say))}
            case "bring":
                assigns_name = order.get("assigns_name", True)
                brought = await transfer.bring(
                    order["image"], order["holders"], order["me"], say, assigns_name=assigns_name
                )
                return {"image": _plain(brought)}
            case "origin":
                is_built, digests, known = await transfer.origin(order["image"])
                return {"is_built": is_built, "digests": digests, "offered": known.digest if known else ""}
            case "resolve":
                login = {"username": order["username"], "password": order["password"]}
                return {"digest": await self._engine.digest_in_registry(order["image"], login)}
            case "held":
                images, folder = [_plain(one) for one in await transfer.held()], await transfer.disk()
                return {"images": images, "port": self._port, "folder": folder, "is_full": is_full(folder)}
            case "needed":
                transfer.used(order["digests"])
                return {}
            case "forget":
                return {"gone": await transfer.forget(order["digest"])}
            case "unused":
                return {"images": [asdict(one) for one in await transfer.unused()]}
            case "remove":
                return {"gone": await self._engine.remove_unused(order["image"])}
            case do if do in self._reading:
                return await carried_out(self._reading[do], order)
            case do:
                return await self._turns.carried_out(self._writing[do], order)


def _plain(image: KnownImage) -> dict[str, Any]:
    return {name: value for name, value in asdict(image).items() if name not in ("layers", "manifests", "made")}


async def _with_progress(
    orders: Orders, order: Mapping[str, Any], send: Callable[[dict[str, Any]], Awaitable[None]]
) -> dict[str, Any]:
    """The result of an order. Its progress is sent meanwhile."""
    texts, said = trio.open_memory_channel[str](1)

    def say(text: str) -> None:
        with suppress(trio.WouldBlock):  # only the newest matters, and another one follows
            texts.send_nowait(text)

    async def tell() -> None:
        async for text in said:
            await send({"id": order["id"], "text": text})

    async with trio.open_nursery() as telling:
        telling.start_soon(tell)
        result = await orders.run(order, say)
        texts.close()
    return result


async def _follow(
    daemon: trio.SocketStream, door: Door, orders: Orders, nursery: trio.Nursery, has_work: Callable[[], bool]
) -> None:
    """Carry out the orders until the daemon ends, or has heard that there is no work."""
    sending, scopes = trio.Lock(), dict[int, trio.CancelScope]()

    async def send(answer: dict[str, Any]) -> None:
        async with sending:
            await daemon.send_all(json.dumps(answer).encode() + b"\n")

    async def watch() -> None:
        while True:
            await trio.sleep(CHECK_S)
            if orders.is_idle and not has_work():
                await send({"idle": True})

    async def run(order: Mapping[str, Any]) -> None:
        result = {"error": "nobody waits for it any more", "kind": "later"}
        with scopes[order["id"]]:
            result = await _with_progress(orders, order, send)
        del scopes[order["id"]]
        await send({"id": order["id"], "result": result})

    nursery.start_soon(watch)
    rest = b""
    try:
        async for data in daemon:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                order = json.loads(line)
                if order["do"] == "credentials":
                    door.use(order)
                elif order["do"] == "give-up":
                    scopes.get(order["order"], trio.CancelScope()).cancel()
                else:
                    scopes[order["id"]] = trio.CancelScope()
                    nursery.start_soon(run, order)
    except trio.BrokenResourceError:
        pass
    nursery.cancel_scope.cancel()


async def _clean(blobs: Blobs) -> None:
    while True:
        await trio.sleep(CHECK_S)
        blobs.drop_unused(0 if is_full(str(blobs.folder)) else KEEP_S)


async def main(engine_socket: str, folder: Path) -> None:
    """Run until the daemon ends."""
    disk.make_directory(str(folder))
    clock, entropy, door, engine = SystemClock(), SystemEntropy(), Door(), LocalEngine(engine_socket)
    with socket.socket(fileno=DESCRIPTOR) as link:
        _, descriptors, _, _ = socket.recv_fds(link, 1, SOCKETS_MAX)
        daemon = trio.SocketStream(trio.socket.from_stdlib_socket(link.dup()))
    outward = [
        trio.SocketListener(trio.socket.from_stdlib_socket(socket.socket(fileno=number))) for number in descriptors
    ]
    port = int(outward[0].socket.getsockname()[1])
    listener, login = await _open_registry(folder / "registry.json")
    record, blobs = Record(folder / RECORD), Blobs(folder / "layers")
    async with daemon, trio.open_nursery() as nursery:
        transfer = Transfer(engine, blobs, record, login, clock, entropy, nursery)
        transfer.peers = Peers(blobs, door.dial, entropy, transfer.make_again)
        registry = Registry(blobs, login, entropy, transfer.get, transfer.pushed_before, transfer.pushed)
        nursery.start_soon(Server(registry.answer, LIMITS).serve, listener)
        volumes = VolumeCopies(engine, door.dial)
        copies = MomentCopies(engine, door.dial, folder)
        recovery = Recovery(engine)
        nursery.start_soon(copies.run)
        nursery.start_soon(_serve_peers, door, transfer.peers, volumes, copies, outward)
        nursery.start_soon(_clean, blobs)
        orders = Orders(transfer, engine, port, volumes, copies, recovery)
        workers = (transfer, volumes, copies)
        await _follow(daemon, door, orders, nursery, lambda: any(one.has_work for one in workers))


if __name__ == "__main__":
    if os.fork():
        os._exit(0)  # so that the daemon need not reap it
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)-7s %(name)s: %(message)s")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    trio.run(main, sys.argv[1], Path(sys.argv[2]))
