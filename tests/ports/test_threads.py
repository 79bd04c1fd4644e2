"""Tests that calls wait and retry while the host cannot start new threads."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest
import trio
from trio.testing import MockClock

from swarm.ports import probes, threads
from swarm.ports.network.host_names import ThreadRetryingResolver, resolve_host
from swarm.ports.network.tools import LinkError, start_tool
from swarm.ports.worker_thread import WorkerThread


async def test_failed_thread_start_is_retried(monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock) -> None:
    """Regression test: a single `can't start new thread` error crashed the node's daemon."""
    real, refusals = trio.to_thread.run_sync, iter((True, True, True))

    async def crowded(*args: object, **options: object) -> object:
        if next(refusals, False):
            raise RuntimeError(threads.THREAD_LIMIT_MESSAGE)
        return await real(*args, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(trio.to_thread, "run_sync", crowded)
    assert await threads.run_sync(divmod, 7, 2) == (3, 1)
    assert next(refusals, None) is None


async def test_call_that_has_started_is_not_retried() -> None:
    begun: list[int] = []

    def call() -> None:
        begun.append(threading.get_ident())
        raise RuntimeError(threads.THREAD_LIMIT_MESSAGE)

    with pytest.raises(RuntimeError, match=threads.THREAD_LIMIT_MESSAGE):
        await threads.run_sync(call)
    assert len(begun) == 1


async def test_worker_retries_starting_its_thread(monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock) -> None:
    """The log's snapshot thread starts with the first snapshot, which may happen when the host is out of threads."""
    real, refusals = threading.Thread.start, iter((True, True))

    def crowded(thread: threading.Thread) -> None:
        if thread.name == "crowded" and next(refusals, False):
            raise RuntimeError(threads.THREAD_LIMIT_MESSAGE)
        real(thread)

    monkeypatch.setattr(threading.Thread, "start", crowded)
    worker = WorkerThread("crowded")
    assert await worker.run(lambda: 5) == 5
    assert next(refusals, None) is None
    worker.stop()


@pytest.fixture
def full(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[int]]:
    """A list with one entry for each upcoming trio thread start that fails."""
    refusals: list[int] = []
    real = trio.to_thread.run_sync

    async def crowded(*args: object, **options: object) -> object:
        if refusals:
            refusals.pop()
            raise RuntimeError(threads.THREAD_LIMIT_MESSAGE)
        return await real(*args, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(trio.to_thread, "run_sync", crowded)
    yield refusals
    assert not refusals


async def test_name_resolution_waits_for_available_thread(full: list[int]) -> None:
    trio.socket.set_custom_hostname_resolver(ThreadRetryingResolver())
    full += [1, 2]
    assert await resolve_host("localhost") == "127.0.0.1"


async def test_command_fails_with_expected_error_if_no_thread_is_available(full: list[int]) -> None:
    """Callers retry after a `LinkError`, and a health check counts as failed. Any other error would crash the daemon."""
    full += [1, 2]
    with pytest.raises(LinkError, match=r"cannot start .*: Resource temporarily unavailable"):
        await start_tool(["true"])
    with pytest.raises(BlockingIOError):
        await probes.run_probe(probes.Probe(("true",), {}, "/"), 5)
    assert (await start_tool(["true"])).returncode == 0
