"""The process that moves images ends while it has no work, and starts for orders and for other nodes."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from swarm.ca.identity import PeerRole
from swarm.model.image import kept_name
from swarm.ports.network.free_ports import free_port
from swarm.transfer import client
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from tests.transfer.outcomes import expect_success, is_failure
from tests.wire.certs import TestCluster

PATIENCE_S = 60
KEPT = kept_name("app:latest@sha256:" + "a" * 64)


@pytest.fixture
def port() -> int:
    return free_port()


@asynccontextmanager
async def asleep(folder: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[TransferProcess, None]:
    """One that has had an order, told what the engine has, and sleeps."""
    monkeypatch.setattr(client, "PROCESS_MODULE", "tests.transfer.sleepy")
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
    """Let it sleep. Returns its process ID."""
    pid = int(expect_success(await process.ask(transfer.ShareImage("nap"))).id)
    while not process.is_asleep:
        await trio.sleep(0.01)
    return pid


async def test_an_order_wakes_it(tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async with asleep(tmp_path, port, monkeypatch) as process:
        assert await nap(process) != await nap(process)


async def test_another_node_wakes_it(tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async with asleep(tmp_path, port, monkeypatch):
        answer = b""
        while not answer:  # the process may end while it takes the connection: nodes ask again
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                answer = await stream.receive_some()
        assert answer == b"awake"


async def test_it_sleeps_on_as_long_as_the_engine_has_all_images(
    tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = {KEPT: "id", "swarm.invalid/other:1": "id"}

    async def answer(pattern: str) -> dict[str, str]:
        return names

    async with asleep(tmp_path, port, monkeypatch) as process:
        before = await process.ask(transfer.GetImageInventory())
        assert process.is_asleep, "an engine that does not answer has its images still"
        monkeypatch.setattr(process._engine, "list_names", answer)
        assert await process.ask(transfer.GetImageInventory()) == before and process.is_asleep
        del names[KEPT]
        assert expect_success(await process.ask(transfer.GetImageInventory())) != before


async def test_orders_that_come_while_it_starts_are_carried_out(
    tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such as those of the other tasks of a deployment: they heard that the process had ended."""
    async with asleep(tmp_path, port, monkeypatch) as process, trio.open_nursery() as nursery:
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
async def test_the_port_of_the_process_before_is_waited_for(port: int, is_kept: bool, mock_clock: MockClock) -> None:
    """Another port would be closed in the firewalls."""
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
        mock_clock.jump(client.PORT_WAIT_S if is_kept else client.PORT_POLL_S)
    assert (found[0].socket.getsockname()[1] == port) is not is_kept
    for listener in (*found, *others):
        listener.socket.close()
