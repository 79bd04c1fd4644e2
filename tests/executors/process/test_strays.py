"""Tests stray processes whose node has lost its state directory. Uses real processes on this host."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from swarm.executors.capabilities import StrayTask
from swarm.executors.process import ProcessExecutor
from swarm.model.ids import NodeId, TaskId
from swarm.ports.system import processes
from tests.executors.process.world import shell

pytestmark = pytest.mark.integration


async def test_node_stops_stray_process_of_node_that_lost_its_state(tmp_path: Path) -> None:
    workload = shell("sleep 60")
    lost = ProcessExecutor(str(tmp_path / "lost"), env=os.environ, node_id=workload.node_id)
    here = ProcessExecutor(str(tmp_path / "here"), env=os.environ, node_id=NodeId("here"))

    async def found(executor: ProcessExecutor, id: TaskId = workload.task_id) -> list[StrayTask]:
        return [one for one in await executor.strays() if one.task_id == id]

    controller = lost.controller(workload)
    await controller.prepare()
    running = await controller.start()
    try:
        assert await found(lost) == []
        assert await found(here) == [StrayTask(workload.task_id, workload.node_id, workload.name)]
        shutil.rmtree(tmp_path / "lost")
        assert [one.is_forsaken for one in await found(here)] == [True]
    finally:
        await here.end_stray(workload.task_id)
    assert await found(here) == []
    assert processes.stat(running.pid) is None
    assert await here.known_tasks() == frozenset()
