"""Tests a program's link to its daemon: concurrent calls, errors from the daemon, and closing from either side."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.client import NoDaemon
from swarm.wire.local import listen_local
from swarm.wire.local_link import open_daemon_link
from swarm.wire.messages.node import GetNodeStatus, LeaveCluster, StopNode
from tests.wire.daemons import daemon

pytestmark = pytest.mark.integration

WAITING_MAX = int(Path("/proc/sys/net/core/somaxconn").read_text())


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "swarm.sock")


async def test_pending_call_does_not_block_other_calls_or_streams(path: str) -> None:
    refused: list[SwarmError] = []
    async with daemon(path) as (_, actor), open_daemon_link(path) as link, trio.open_nursery() as nursery:

        async def wait() -> None:
            with pytest.raises(SwarmError) as caught:
                await link.ask(GetNodeStatus(), timeout_s=60)
            refused.append(caught.value)

        actor.keep = True
        nursery.start_soon(wait)
        with trio.fail_after(60):
            while not actor.kept:
                await trio.sleep(0.01)
        actor.keep = False
        assert (await link.ask(GetNodeStatus(), timeout_s=60)).hostname == "host"
        async with link.stream(LeaveCluster()) as items:
            assert [item.text async for item in items] == [str(number) for number in range(200)]
        assert not refused
        actor.kept[0].fail(SwarmError(ErrorCode.PRECONDITION, "enough"))
    assert [error.text for error in refused] == ["enough"]


async def test_daemon_error_arrives_unchanged(path: str) -> None:
    async with daemon(path), open_daemon_link(path) as link:
        with pytest.raises(SwarmError) as caught:
            await link.ask(StopNode(), timeout_s=60)
        assert (caught.value.code, caught.value.details) == (ErrorCode.PRECONDITION, {"why": "test"})
        assert link.is_open


async def test_cancellation_reaches_the_daemon(path: str) -> None:
    async with daemon(path) as (_, actor), open_daemon_link(path) as link:
        actor.keep = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: link.ask(GetNodeStatus(), timeout_s=60))
            with trio.fail_after(60):
                while not actor.kept:
                    await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
        with trio.fail_after(60):
            await actor.gone.wait()


async def test_link_reports_that_daemon_has_stopped(path: str) -> None:
    async with daemon(path) as (node, _), open_daemon_link(path) as link:
        await link.ask(GetNodeStatus(), timeout_s=60)
        node.links.close_where(lambda link: True, "this node is stopping")
        with trio.fail_after(60):
            await link.wait_closed()
        assert not link.is_open
        with pytest.raises(SwarmError, match="this node is stopping") as caught:
            await link.ask(GetNodeStatus(), timeout_s=60)
        assert caught.value.code is ErrorCode.UNAVAILABLE


async def test_missing_daemon_error_says_what_to_do(path: str) -> None:
    with pytest.raises(NoDaemon, match=r"no such socket.*swarm up"):
        async with open_daemon_link(path):
            pass
    left = socket.socket(socket.AF_UNIX)
    left.bind(path)
    left.close()
    with pytest.raises(NoDaemon, match="no longer running"):
        async with open_daemon_link(path):
            pass


async def test_daemon_that_does_not_accept_connections_is_reported(path: str) -> None:
    with socket.socket(socket.AF_UNIX) as stopped, socket.socket(socket.AF_UNIX) as before:
        stopped.bind(path)
        stopped.listen(0)
        before.connect(path)
        with pytest.raises(NoDaemon, match="not accepting connections"):
            async with open_daemon_link(path):
                pass


async def test_burst_of_nonblocking_connects_fits_in_listen_backlog(path: str) -> None:
    """Go clients connect without blocking. No connection is accepted during the burst."""
    with ExitStack() as clients:
        async with listen_local(path):
            for _ in range(min(300, WAITING_MAX)):
                client = clients.enter_context(socket.socket(socket.AF_UNIX))
                client.setblocking(False)
                client.connect(path)
