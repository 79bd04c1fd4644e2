"""Tests volume requests that the leader has canceled, with the daemon's side and the transfer process's side connected
by a socket.
"""

from __future__ import annotations

import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing

from swarm.transfer import messages as transfer
from swarm.transfer import process
from swarm.transfer.channel import open_daemon_channel, open_process_channel
from swarm.transfer.client import TransferProcess
from swarm.transfer.dispatch import RequestDispatcher
from swarm.transfer.messages import Failure, FailureKind

ORDERS: dict[str, Any] = {
    "take-volume": transfer.ReceiveVolume("data", "t", "w1:1"),
    "take-copy": transfer.ReceiveSnapshot(("log", "data"), "t", "w1:1"),
    "use-copy": transfer.ActivateReplicas(("data",), "m", "2026-12-24"),
}
PATIENCE_S = 60


class BlockingWorker:
    """A fake handler whose first request runs until it is canceled, and then until its worker thread finishes."""

    def __init__(self) -> None:
        self.began, self.given_up, self.thread_ends = trio.Event(), trio.Event(), trio.Event()
        self.is_writing = False

    async def __call__(self, request: object) -> Failure:
        if self.began.is_set():
            return Failure(FailureKind.TEMPORARY, "overlaps" if self.is_writing else "runs alone")
        self.is_writing = True
        self.began.set()
        try:
            return await trio.sleep_forever()
        finally:
            self.given_up.set()
            with trio.move_on_after(PATIENCE_S, shield=True):
                await self.thread_ends.wait()
            self.is_writing = False


@pytest.mark.parametrize("first", ["take-volume", "take-copy"])
@pytest.mark.parametrize("second", ORDERS)
async def test_canceled_request_finishes_before_next_one_starts(first: str, second: str, tmp_path: Path) -> None:
    """Otherwise the canceled request keeps writing old blocks, and finally deletes the files that the next request has
    received.
    """
    work, daemon, nothing = BlockingWorker(), TransferProcess("", tmp_path), cast("Any", None)
    workers = cast("Any", SimpleNamespace(receive=work, activate_replicas=work))
    orders = RequestDispatcher(nothing, nothing, nothing, nothing, 0, workers, workers, workers, nothing)
    ours, theirs = (trio.SocketStream(trio.socket.from_stdlib_socket(one)) for one in socket.socketpair())
    daemon._channel, found = open_daemon_channel(ours), list[object]()

    async def ask(do: str) -> None:
        found.append(await daemon.ask(ORDERS[do]))

    with trio.fail_after(PATIENCE_S):
        async with ours, theirs, trio.open_nursery() as nursery:
            nursery.start_soon(process.serve_daemon, open_process_channel(theirs), nothing, orders, lambda: True)
            nursery.start_soon(daemon._receive_frames, daemon._channel)
            async with trio.open_nursery() as asking:
                asking.start_soon(ask, first)
                await work.began.wait()
                asking.cancel_scope.cancel()
            await work.given_up.wait()
            async with trio.open_nursery() as asking:
                asking.start_soon(ask, second)
                await trio.testing.wait_all_tasks_blocked()
                work.thread_ends.set()
            nursery.cancel_scope.cancel()
    assert found == [Failure(FailureKind.TEMPORARY, "runs alone")]
