"""Pauses a real container while processes start in it. That can deadlock containerd 1.6.20, which Debian 12 has."""

import os

import pytest
import trio
from attrs import evolve

from swarm.executors.base import ExecutorError
from swarm.model.specs import HealthCheck
from swarm.transfer.engine import LocalEngine
from tests.executors.docker.world import sh, started_controller

pytestmark = pytest.mark.needs("engine", "root")


async def pause_briefly(container, delay_s):
    engine = LocalEngine(os.environ.get("DOCKER_HOST", "/var/run/docker.sock").removeprefix("unix://"))
    await trio.sleep(delay_s)
    await engine.pause(container)
    await engine.unpause(container)
    assert (await engine.inspect_container(container))["State"]["Status"] == "running"


async def test_pause_ends_although_a_health_probe_was_starting(harness):
    task = harness.container(evolve(sh(harness, "sleep 1000"), health=HealthCheck(("CMD", "true"), 0.01, 30, 1000)))
    async with started_controller(harness, task):
        for number in range(10):
            await pause_briefly(task.name, 0.01 + number / 200)


async def test_exec_that_meets_a_pause_runs_at_most_once(harness):
    task, executor = harness.container(sh(harness, "sleep 1000")), harness.executor()
    async with started_controller(harness, task):
        for number in range(8):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pause_briefly, task.name, number / 300)
                try:
                    result = await executor.answer(task, f"cd /dev/shm; echo >>{number}; wc -l <{number}", 60)
                except ExecutorError as error:
                    result = str(error)
            if result != "1":
                assert "OCI runtime exec failed" in result  # the runtime was killed to end a deadlock
                assert str(number) not in (await executor.answer(task, "ls /dev/shm", 60)).split()
