"""One look at the machine's processes for all who ask at the same moment."""

from __future__ import annotations

import os
import subprocess

import pytest
import trio
import trio.testing

from swarm.executors.process import process_scan
from swarm.executors.process.process_scan import Census, Seen
from swarm.ports.system import processes


@pytest.fixture
def looks(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How often /proc was read, by the number of the look."""
    taken: list[int] = []

    def all_processes() -> tuple[Seen, ...]:
        taken.append(len(taken))
        return ()

    monkeypatch.setattr(process_scan, "_all", all_processes)
    return taken


async def test_tasks_that_stop_together_share_their_looks(looks: list[int]) -> None:
    """Each took some of its own: 300 tasks took 78 s to go."""
    everybody = Census()
    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(everybody.running)
    assert len(looks) <= 2
    await everybody.running()
    assert len(looks) <= 3, "a later question has an answer of its own"


async def test_whoever_shares_a_look_does_not_depend_on_the_one_who_took_it(looks: list[int]) -> None:
    everybody = Census()
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            scope = trio.CancelScope()

            async def cancelled() -> None:
                with scope:
                    await everybody.running()

            nursery.start_soon(cancelled)
            await trio.testing.wait_all_tasks_blocked()
            for _ in range(3):
                nursery.start_soon(everybody.running)
            scope.cancel()
    assert looks


@pytest.mark.parametrize("session", ["own", "outside this pid namespace"])
async def test_a_process_that_is_being_executed_is_asked_for_its_task_until_it_can_tell(
    monkeypatch: pytest.MonkeyPatch, session: str
) -> None:
    """It has no environment for a moment: one daemon in a thousand outlived its task."""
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
            assert {seen.task_id for seen in await Census().running() if seen.stat.id.pid == child.pid} == {"t"}
        finally:
            child.kill()


async def test_a_look_finds_this_process() -> None:
    assert os.getpid() in {seen.stat.id.pid for seen in await Census().running()}
