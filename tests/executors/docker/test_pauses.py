"""Pauses a real container while processes start in it. That can deadlock containerd 1.6.20, which Debian 12 has."""

import os
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.executors.base import ExecutorError
from swarm.http.docker_client import EngineError
from swarm.model.specs import HealthCheck
from swarm.transfer.engine import LocalEngine
from tests.executors.docker.world import sh, started_controller

pytestmark = pytest.mark.needs("engine", "root")


def is_frozen(pid):
    """Ask the kernel. The engine replays the events of a pause late, so its status can be wrong for a moment."""
    groups = dict(line.split(":", 2)[1:] for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    if "freezer" in groups:
        return Path(f"/sys/fs/cgroup/freezer{groups['freezer']}/freezer.state").read_text().strip() != "THAWED"
    return Path(f"/sys/fs/cgroup{groups['']}/cgroup.freeze").read_text().strip() == "1"


async def call_until_accepted(call, container, stale_refusal):
    while True:
        try:
            return await call(container)
        except EngineError as error:
            if stale_refusal not in str(error):
                raise
        await trio.sleep(0.01)


async def pause_briefly(container, delay_s):
    engine = LocalEngine(os.environ.get("DOCKER_HOST", "/var/run/docker.sock").removeprefix("unix://"))
    pid = (await engine.inspect_container(container))["State"]["Pid"]
    await trio.sleep(delay_s)
    await call_until_accepted(engine.pause, container, "already paused")
    assert is_frozen(pid)
    await call_until_accepted(engine.unpause, container, "not paused")
    assert not is_frozen(pid)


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
