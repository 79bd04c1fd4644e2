"""Tests that concurrent callers share one scan of the host's processes."""

from __future__ import annotations

import os
import subprocess

import pytest
import trio
import trio.testing

from swarm.executors.process import process_scan
from swarm.executors.process.process_scan import ProcessScanner, ScannedProcess
from swarm.ports.system import processes


@pytest.fixture
def looks(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """One entry per scan of /proc, holding the scan's index."""
    taken: list[int] = []

    def all_processes() -> tuple[ScannedProcess, ...]:
        taken.append(len(taken))
        return ()

    monkeypatch.setattr(process_scan, "_scan_all_processes", all_processes)
    return taken


async def test_concurrent_callers_share_process_scans(looks: list[int]) -> None:
    """Regression test: each stopping task ran its own scans, so stopping 300 tasks took 78 s."""
    everybody = ProcessScanner()
    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(everybody.scan)
    assert len(looks) <= 2
    await everybody.scan()
    assert len(looks) <= 3, "a later question has an answer of its own"


async def test_shared_scan_survives_cancellation_of_its_initiator(looks: list[int]) -> None:
    everybody = ProcessScanner()
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            scope = trio.CancelScope()

            async def cancelled() -> None:
                with scope:
                    await everybody.scan()

            nursery.start_soon(cancelled)
            await trio.testing.wait_all_tasks_blocked()
            for _ in range(3):
                nursery.start_soon(everybody.scan)
            scope.cancel()
    assert looks


@pytest.mark.parametrize("session", ["own", "outside this pid namespace"])
async def test_scan_retries_reading_task_id_of_process_during_exec(
    monkeypatch: pytest.MonkeyPatch, session: str
) -> None:
    """A process briefly has no environment during exec, which let one daemon in a thousand outlive its task."""
    read, early = processes.read_bytes, [b""] * 3

    def read_bytes(path: str) -> bytes:
        if path == f"/proc/{child.pid}/environ" and early:
            return early.pop()
        data = read(path)
        if path == f"/proc/{child.pid}/stat" and early:
            *fields, _, exit_code = data.split()
            if session != "own":
                fields[5] = b"0"
            return b" ".join([*fields, b"0", exit_code])
        return data

    monkeypatch.setattr(processes, "read_bytes", read_bytes)
    with subprocess.Popen(["sleep", "60"], env={"SWARM_TASK_ID": "t"}) as child:  # noqa: ASYNC220
        try:
            assert {seen.task_id for seen in await ProcessScanner().scan() if seen.stat.id.pid == child.pid} == {"t"}
        finally:
            child.kill()


async def test_scan_finds_current_process() -> None:
    assert os.getpid() in {seen.stat.id.pid for seen in await ProcessScanner().scan()}
