"""Tests the restart of a process task in place. Uses real processes on this host."""

from __future__ import annotations

import pytest

from swarm.executors.base import LogOptions, TemporaryError
from swarm.executors.process import ProcessExecutor
from tests.executors.process.world import shell, started_controller

pytestmark = pytest.mark.integration


async def test_second_run_has_its_own_exit_code_and_keeps_files_and_output(executor: ProcessExecutor) -> None:
    async with started_controller(executor, shell("echo run >>runs; wc -l <runs; exit $(wc -l <runs)")) as (
        controller,
        _,
    ):
        assert (await controller.wait()).code == 1
        assert not await controller.is_running()
        await controller.restart(())
        assert (await controller.wait()).code == 2
        assert [line.data async for line in controller.logs(LogOptions())] == [b"1", b"2"]


async def test_repeated_restart_finds_the_running_task(executor: ProcessExecutor) -> None:
    async with started_controller(executor, shell("exec sleep 60")) as (controller, first):
        await controller.terminate()
        second = await controller.restart(())
        assert await controller.is_running()
        assert first.pid != second.pid == (await controller.restart(())).pid


async def test_nothing_is_restarted_while_the_machine_shuts_down(
    executor: ProcessExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_machine_stopping() -> bool:
        return True

    monkeypatch.setattr("swarm.executors.restart.is_machine_stopping", is_machine_stopping)
    async with started_controller(executor, shell("exit 3")) as (controller, _):
        await controller.wait()
        with pytest.raises(TemporaryError, match="shutting down"):
            await controller.restart(())
        assert (await controller.wait()).code == 3
