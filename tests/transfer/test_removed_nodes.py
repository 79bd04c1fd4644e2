"""The transfer port refuses removed nodes. These tests run the real process, which needs no engine to answer a peer."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from swarm.ca.identity import PeerRole
from swarm.ports.network.free_ports import free_port
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from swarm.transfer.volumes.migration import MIGRATION_URL_PREFIX
from swarm.transfer.volumes.replication import REPLICATION_URL_PREFIX
from swarm.wire.websocket.tls import make_client_context
from tests.wire.certs import TestCluster

pytestmark = pytest.mark.integration

CLUSTER = TestCluster()
PATHS = (f"/sha256:{'0' * 64}?image=x&me=y", f"{MIGRATION_URL_PREFIX}data", f"{REPLICATION_URL_PREFIX}data")


@asynccontextmanager
async def serve(process: TransferProcess) -> AsyncGenerator[None, None]:
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            started = trio.Event()
            nursery.start_soon(process.run, CLUSTER.credentials("w1", PeerRole.WORKER), CLUSTER.id, started)
            await started.wait()
            yield
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def connect(port: int, node_id: str) -> AsyncGenerator[trio.abc.Stream, None]:
    context = make_client_context(CLUSTER.credentials(node_id, PeerRole.WORKER), anonymous=False)
    async with await trio.open_tcp_stream("127.0.0.1", port) as raw:
        yield trio.SSLStream(raw, context)


async def is_answered(stream: trio.abc.Stream, path: str = PATHS[0]) -> bool:
    """Send a request, and return whether any HTTP response comes back."""
    try:
        await stream.send_all(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        received = b""
        while not received.rstrip().endswith(b"}"):
            data = await stream.receive_some()
            if not data:
                break
            received += data
    except trio.BrokenResourceError:
        return False
    return received.startswith(b"HTTP/1.1 ")


async def list_answers(port: int, node_id: str) -> list[bool]:
    answers = []
    for path in PATHS:
        async with connect(port, node_id) as stream:
            answers.append(await is_answered(stream, path))
    return answers


def make_process(folder: Path, port: int) -> TransferProcess:
    return TransferProcess(str(folder / "no-engine.sock"), folder / "images", port)


async def test_removed_node_is_refused_on_new_and_open_connections(tmp_path: Path) -> None:
    port = free_port()
    process = make_process(tmp_path, port)
    async with serve(process), connect(port, "w2") as removed, connect(port, "w3") as present:
        assert await is_answered(removed) and await is_answered(present)
        await process.refuse_nodes(["w2"])
        await process.ask(transfer.MarkImagesUsed(()))  # requests are handled in order, so the list has arrived
        assert not await is_answered(removed)
        assert await is_answered(present)
        assert await list_answers(port, "w2") == [False] * len(PATHS)
        assert await list_answers(port, "w3") == [True] * len(PATHS)


async def test_removed_node_is_refused_after_a_restart_without_a_leader(tmp_path: Path) -> None:
    port = free_port()
    await make_process(tmp_path, port).refuse_nodes(["w2"])
    async with serve(make_process(tmp_path, port)):
        assert await list_answers(port, "w2") == [False] * len(PATHS)
        assert await list_answers(port, "w3") == [True] * len(PATHS)


async def test_open_connection_is_closed_when_its_root_ca_is_dropped(tmp_path: Path) -> None:
    port = free_port()
    process = make_process(tmp_path, port)
    async with serve(process), connect(port, "w2") as stream:
        await process.set_credentials(CLUSTER.credentials("w1", PeerRole.WORKER), CLUSTER.id)
        await process.ask(transfer.MarkImagesUsed(()))
        assert await is_answered(stream), "a renewal ends no connection"
        await process.set_credentials(TestCluster().credentials("w1", PeerRole.WORKER), CLUSTER.id)
        await process.ask(transfer.MarkImagesUsed(()))
        assert not await is_answered(stream)
