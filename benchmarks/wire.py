"""Measures the overhead of the wire protocol between two processes, over one TLS link on loopback, against a baseline.

`python -m benchmarks.wire`. Asks are small requests per second, one at a time and with 1,000 in flight. Chunks are 64
KiB stream items in MB per second, compared with bare trio-websocket messages of the same size over the same TLS
settings. It prints the median and the worst (p99) round, and the ratio of the medians. Only keys and session names are
random.
"""

from __future__ import annotations

import gc
import os
import pickle
import ssl
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import trio
import trio_websocket

from benchmarks._scale import scaled
from swarm.ca import certificates as ca
from swarm.ca.credentials import Credentials
from swarm.ca.identity import Peer, PeerRole
from swarm.executors.base import LogOptions, Stream
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.runtime import Actor, StreamTurn, Turn, handles, open_scope
from swarm.wire.messages.dispatcher import NodeHeartbeat, NodeHeartbeatReply
from swarm.wire.messages.node import ReadLogs, TaskLogLine
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import open_links
from swarm.wire.routing.router import Router, open_router
from swarm.wire.websocket.net import DEFAULT_RECEIVE_BYTES, open_net
from swarm.wire.websocket.tls import make_client_context, make_server_context

CLUSTER = "bench"
ROUNDS = scaled(9, 1)
ASKS_ALONE = scaled(1_000, 20)
IN_FLIGHT = 1_000
ASKS_EACH = 8
CHUNK_BYTES = 64 * 1024
CHUNKS = scaled(800, 20)
WINDOW = 64


class BenchmarkServer(Actor):
    """An actor that replies to the asks and streams the chunks."""

    @handles(NodeHeartbeat)
    def heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> NodeHeartbeatReply:
        """Reply immediately."""
        return NodeHeartbeatReply(5.0)

    @handles(ReadLogs)
    def chunks(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        """Stream `options.tail` chunks."""
        self.job(self._send, turn.sink, request.options.tail)

    async def _send(self, sink: Any, count: int) -> None:
        data = os.urandom(CHUNK_BYTES)
        for number in range(count):
            await sink.send(TaskLogLine(TaskId("t"), NodeId("n"), Stream.STDOUT, Instant(number), data))
        sink.close()


async def no_leader() -> Link:
    """Raise `AssertionError`. This node is the leader, so it never dials one."""
    raise AssertionError


def make_manager_peer(node_id: str) -> Peer:
    """Return the peer identity of a manager."""
    return Peer(PeerRole.MANAGER, node_id, CLUSTER)


async def serve(credentials: Credentials) -> None:
    """Run the server process."""

    async def bare(request: Any) -> None:
        connection = await request.accept()
        data = os.urandom(CHUNK_BYTES)
        try:
            while True:
                count = int(await connection.get_message())
                for _ in range(count):
                    await connection.send_message(data)
        except trio_websocket.ConnectionClosed:
            pass  # the client has finished measuring

    async with (
        open_net(credentials) as net,
        open_scope("bench") as scope,
        open_router(SystemEntropy()) as router,
        open_links(net, router, clock=SystemClock(), entropy=SystemEntropy()) as links,
        net.listen("127.0.0.1:0") as listener,
        trio.open_nursery() as nursery,
    ):
        router.me = make_manager_peer("server")
        router.enter_manager_role(lambda: True, no_leader)
        ref = await scope.start("desk", BenchmarkServer)
        router.register("dispatcher", ref)
        router.register("agent", ref)
        server = await nursery.start(
            partial(
                trio_websocket.serve_websocket,
                bare,
                "127.0.0.1",
                0,
                make_server_context(credentials),
                receive_buffer_size=DEFAULT_RECEIVE_BYTES,
            )
        )
        print(listener.address, server.port, flush=True)
        gc.collect()
        gc.freeze()
        while True:
            nursery.start_soon(links.accept, await listener.accept())


async def measure(credentials: Credentials, address: str, port: int) -> None:
    """Run the client side and print the results."""
    context: ssl.SSLContext = make_client_context(credentials, anonymous=False)
    async with (
        open_net(credentials) as net,
        trio.open_nursery() as nursery,
        open_links(net, Router(nursery, SystemEntropy()), clock=SystemClock(), entropy=SystemEntropy()) as links,
        trio_websocket.open_websocket(
            "127.0.0.1", port, "/", use_ssl=context, receive_buffer_size=DEFAULT_RECEIVE_BYTES
        ) as websocket,
    ):
        link = await links.dial(address, timeout_s=10)
        desk, agent = link.ref("dispatcher"), link.ref("agent")

        async def ask(count: int) -> None:
            for _ in range(count):
                await desk.ask(NodeHeartbeat("session-of-a-node-0000001"), timeout_s=60)

        async def many() -> None:
            async with trio.open_nursery() as askers:
                for _ in range(IN_FLIGHT):
                    askers.start_soon(ask, ASKS_EACH)

        async def chunks() -> None:
            request = ReadLogs((), LogOptions(tail=CHUNKS))
            async with agent.stream(request, window=WINDOW) as inlet:
                got = [len(item.data) async for item in inlet]
            assert sum(got) == CHUNKS * CHUNK_BYTES

        async def bare_chunks() -> None:
            await websocket.send_message(str(CHUNKS))
            for _ in range(CHUNKS):
                assert len(await websocket.get_message()) == CHUNK_BYTES

        await compare(
            ("one ask at a time", partial(ask, ASKS_ALONE), ASKS_ALONE),
            (f"{IN_FLIGHT:,} in flight", many, IN_FLIGHT * ASKS_EACH),
            "asks/s",
        )
        megabytes = CHUNKS * CHUNK_BYTES / 1e6
        await compare(
            ("bare trio-websocket", bare_chunks, megabytes), ("stream over the link", chunks, megabytes), "MB/s"
        )
        link.close("done")
        nursery.cancel_scope.cancel()


Contestant = tuple[str, Callable[[], Awaitable[None]], float]


async def compare(first: Contestant, second: Contestant, unit: str) -> None:
    """Run interleaved rounds of both variants, and print their rates and the ratio of the medians."""
    rates: dict[str, list[float]] = {first[0]: [], second[0]: []}
    for number in range(ROUNDS + 1):
        for name, function, amount in (first, second):
            gc.collect()
            began = time.perf_counter()
            await function()
            if number:  # the first round warms up
                rates[name].append(amount / (time.perf_counter() - began))
    medians = []
    for name, values in rates.items():
        values.sort()
        medians.append(values[len(values) // 2])
        print(f"{name:22} median {medians[-1]:>10,.0f} {unit}  p99 {values[0]:>10,.0f} {unit}")
    print(f"{'ratio':22} {medians[1] / medians[0]:.2f}")


def issue_credentials() -> tuple[Credentials, Credentials]:
    """Return credentials for two managers of one throwaway cluster."""
    entropy, now = SystemEntropy(), SystemClock().now()
    root_key = ca.generate_key(entropy.bytes(ca.KEY_RANDOM_BYTES))
    root = ca.create_root_certificate(root_key, entropy.bytes(ca.SERIAL_RANDOM_BYTES), now)
    authority = ca.CertificateAuthority(root, root_key)

    def issue(node_id: str) -> Credentials:
        key = ca.generate_key(entropy.bytes(ca.KEY_RANDOM_BYTES))
        certificate = authority.issue(
            ca.create_csr(key),
            node_id=node_id,
            cluster_id=CLUSTER,
            role=PeerRole.MANAGER,
            expiry_s=3600.0,
            serial=entropy.bytes(ca.SERIAL_RANDOM_BYTES),
            now=now,
        )
        return Credentials(certificate, key, root)

    return issue("server"), issue("client")


def main() -> None:
    """Start the server process and run the measurements."""
    if sys.argv[1:] == ["--serve"]:
        try:
            trio.run(serve, pickle.load(sys.stdin.buffer))
        except* KeyboardInterrupt:
            pass
        return
    server, client = issue_credentials()
    with subprocess.Popen(
        [sys.executable, "-m", "benchmarks.wire", "--serve"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as child:
        try:
            assert child.stdin is not None
            assert child.stdout is not None
            child.stdin.write(pickle.dumps(server))
            child.stdin.close()
            address, port = child.stdout.readline().split()
            trio.run(measure, client, address.decode(), int(port))
        finally:
            child.kill()


if __name__ == "__main__":
    main()
