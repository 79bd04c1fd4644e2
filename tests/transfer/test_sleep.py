"""Checks that the transfer process exits when idle, and restarts for requests and for connections from other nodes."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from swarm.ca.identity import PeerRole
from swarm.model.image import make_pinned_name
from swarm.ports.network.free_ports import free_port
from swarm.transfer import client
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from tests.transfer.outcomes import expect_success, is_failure
from tests.wire.certs import TestCluster

PATIENCE_S = 60
KEPT = make_pinned_name("app:latest@sha256:" + "a" * 64)


@pytest.fixture
def port() -> int:
    return free_port()


@asynccontextmanager
async def open_sleeping_process(
    folder: Path, port: int, monkeypatch: pytest.MonkeyPatch
) -> AsyncGenerator[TransferProcess, None]:
    """Yield a transfer process that has reported the engine's image list and then gone to sleep."""
    monkeypatch.setattr(client, "TRANSFER_PROCESS_MODULE", "tests.transfer.sleepy")
    made, cluster, started = TransferProcess(str(folder / "no.sock"), folder, port), TestCluster(), trio.Event()
    with trio.fail_after(PATIENCE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(made.run, cluster.credentials("a" * 25, PeerRole.WORKER), cluster.id, started)
            await started.wait()
            await made.ask(transfer.GetImageInventory())
            await nap(made)
            yield made
            nursery.cancel_scope.cancel()


async def nap(process: TransferProcess) -> int:
    """Put the process to sleep and return its PID."""
    pid = int(expect_success(await process.ask(transfer.ShareImage("nap"))).id)
    while not process.is_asleep:
        await trio.sleep(0.01)
    return pid


async def test_request_wakes_process(tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_sleeping_process(tmp_path, port, monkeypatch) as process:
        assert await nap(process) != await nap(process)


async def test_peer_connection_wakes_process(tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_sleeping_process(tmp_path, port, monkeypatch):
        answer = b""
        while not answer:  # the process may exit while it accepts the connection, so nodes retry
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                answer = await stream.receive_some()
        assert answer == b"awake"


async def test_image_list_request_wakes_process_only_if_image_is_missing(
    tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = {KEPT: "id", "swarm.invalid/other:1": "id"}

    async def answer(pattern: str) -> dict[str, str]:
        return names

    async with open_sleeping_process(tmp_path, port, monkeypatch) as process:
        before = await process.ask(transfer.GetImageInventory())
        assert process.is_asleep, "an engine that does not answer has its images still"
        monkeypatch.setattr(process._engine, "list_image_names", answer)
        assert await process.ask(transfer.GetImageInventory()) == before and process.is_asleep
        del names[KEPT]
        assert expect_success(await process.ask(transfer.GetImageInventory())) != before


async def test_requests_during_process_startup_are_handled(
    tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example, the other tasks of a deployment send such requests. They used to be told that the process had exited."""
    async with open_sleeping_process(tmp_path, port, monkeypatch) as process, trio.open_nursery() as nursery:
        found = list[object]()

        async def ask() -> None:
            found.append(await process.ask(transfer.ShareImage("app")))

        for pause_s in (0, 0, 0.001, 0.01, 0.05):
            nursery.start_soon(ask)
            await trio.sleep(pause_s)
        while len(found) < 5:
            await trio.sleep(0.01)
        assert len({*found}) == 1 and not is_failure(found[0]), found


@pytest.mark.parametrize("is_kept", [False, True])
async def test_listener_waits_for_previous_process_to_release_port(
    port: int, is_kept: bool, mock_clock: MockClock
) -> None:
    """Firewalls would block any other port."""
    found = []

    async def listen() -> None:
        found.extend(await client.open_listeners(port))

    async with trio.open_nursery() as nursery:
        others = await trio.open_tcp_listeners(port)
        nursery.start_soon(listen)
        await wait_all_tasks_blocked()
        if not is_kept:
            for other in others:
                other.socket.close()
        mock_clock.jump(client.PORT_RELEASE_TIMEOUT_S if is_kept else client.PORT_POLL_INTERVAL_S)
    assert (found[0].socket.getsockname()[1] == port) is not is_kept
    assert {it.socket.family for it in found} == {it.socket.family for it in others}
    assert len({it.socket.getsockname()[1] for it in found}) == 1
    for listener in (*found, *others):
        listener.socket.close()


async def test_request_waits_for_a_process_that_starts_slowly(
    tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: the request failed with the message that the process had exited."""
    monkeypatch.setattr(client, "TRANSFER_PROCESS_MODULE", "tests.transfer.sleepy")
    may_start, open_listeners = trio.Event(), client.open_listeners

    async def open_late(port: int) -> list[trio.SocketListener]:
        await may_start.wait()
        return await open_listeners(port)

    monkeypatch.setattr(client, "open_listeners", open_late)
    made, cluster = TransferProcess(str(tmp_path / "no.sock"), tmp_path, port), TestCluster()
    with trio.fail_after(PATIENCE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(made.run, cluster.credentials("a" * 25, PeerRole.WORKER), cluster.id, trio.Event())
            await wait_all_tasks_blocked()
            with monkeypatch.context() as impatient:
                impatient.setattr(client, "PROCESS_START_TIMEOUT_S", 0.0)
                assert await made.ask(transfer.GetImageInventory()) == client.PROCESS_STARTING_FAILURE
            may_start.set()
            expect_success(await made.ask(transfer.GetImageInventory()))
            nursery.cancel_scope.cancel()
