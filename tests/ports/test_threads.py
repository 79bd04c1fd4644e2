"""Threads are waited for while the machine has none to give."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest
import trio
from trio.testing import MockClock

from swarm.ports import probes, threads
from swarm.ports.network.host_names import PatientResolver, address_of_host
from swarm.ports.network.tools import LinkError, start_tool
from swarm.ports.worker_thread import Worker


async def test_a_thread_that_the_machine_refuses_is_waited_for(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    """One refused thread ended the node's daemon, with `can't start new thread`."""
    real, refusals = trio.to_thread.run_sync, iter((True, True, True))

    async def crowded(*args: object, **options: object) -> object:
        if next(refusals, False):
            raise RuntimeError(threads.REFUSED)
        return await real(*args, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(trio.to_thread, "run_sync", crowded)
    assert await threads.run_sync(divmod, 7, 2) == (3, 1)
    assert next(refusals, None) is None


async def test_a_call_that_has_begun_is_not_repeated() -> None:
    begun: list[int] = []

    def call() -> None:
        begun.append(threading.get_ident())
        raise RuntimeError(threads.REFUSED)

    with pytest.raises(RuntimeError, match=threads.REFUSED):
        await threads.run_sync(call)
    assert len(begun) == 1


async def test_a_threads_own_work_waits_for_it(monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock) -> None:
    """The thread of the log's snapshots starts with the first one, which may come when the machine is full."""
    real, refusals = threading.Thread.start, iter((True, True))

    def crowded(thread: threading.Thread) -> None:
        if thread.name == "crowded" and next(refusals, False):
            raise RuntimeError(threads.REFUSED)
        real(thread)

    monkeypatch.setattr(threading.Thread, "start", crowded)
    worker = Worker("crowded")
    assert await worker.run(lambda: 5) == 5
    assert next(refusals, None) is None
    worker.end()


@pytest.fixture
def full(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[int]]:
    """The machine refuses trio as many threads as the list has entries."""
    refusals: list[int] = []
    real = trio.to_thread.run_sync

    async def crowded(*args: object, **options: object) -> object:
        if refusals:
            refusals.pop()
            raise RuntimeError(threads.REFUSED)
        return await real(*args, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(trio.to_thread, "run_sync", crowded)
    yield refusals
    assert not refusals


async def test_a_name_is_looked_up_once_there_is_a_thread(full: list[int]) -> None:
    trio.socket.set_custom_hostname_resolver(PatientResolver())
    full += [1, 2]
    assert await address_of_host("localhost") == "127.0.0.1"


async def test_a_command_that_has_no_thread_to_start_it_has_failed(full: list[int]) -> None:
    """Callers try again after a `LinkError`, and a health check counts as failed. Anything else would end the daemon."""
    full += [1, 2]
    with pytest.raises(LinkError, match="cannot be started: Resource temporarily unavailable"):
        await start_tool(["true"])
    with pytest.raises(BlockingIOError):
        await probes.run(probes.Probe(("true",), {}, "/"), 5)
    assert (await start_tool(["true"])).returncode == 0
