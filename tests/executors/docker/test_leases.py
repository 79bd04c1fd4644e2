"""Tests that the daemon kills a container whose lease has expired, regardless of the state of its guard. Uses a real
engine.
"""

from __future__ import annotations

import os
import signal
from types import SimpleNamespace

import pytest
import trio

from swarm.actors.agent import leases
from swarm.executors.base import TemporaryError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.executors.leased import LEASE_EXPIRED_DETAIL
from tests.executors.docker.world import DockerHarness, inspect, running_executor, sh

pytestmark = [pytest.mark.needs("engine", "root"), pytest.mark.alone]


async def grant_lease(*_: object, **__: object) -> None:
    await trio.lowlevel.checkpoint()


async def fail_to_answer(workload: Workload) -> None:
    raise TemporaryError("the engine does not answer")


@pytest.mark.parametrize("fault", ["guard killed", "guard stopped", "container paused", "engine silent"])
async def test_container_is_killed_when_its_lease_expires(
    harness: DockerHarness, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    monkeypatch.setattr(leases, "LEASE_DURATION_S", 6.0)
    monkeypatch.setattr(leases, "LEASE_REMAINING_AT_START_MIN_S", 1.0)
    monkeypatch.setattr(leases, "LEASE_RENEWAL_INTERVAL_S", 2.0)
    workload = harness.container(sh(harness, "sleep 100"), at_most_one=True)
    async with running_executor(harness.executor()) as docker, trio.open_nursery() as nursery:
        executor = GuardedExecutor(docker)
        executor.leases = keeper = leases.LeaseKeeper({docker.kind: executor})
        keeper.session = SimpleNamespace(session_id="s", dispatcher=SimpleNamespace(ask=grant_lease))
        nursery.start_soon(keeper.run)
        controller = executor.controller(workload)
        try:
            with trio.fail_after(60):
                await controller.prepare()
                await controller.start()
                keeper.session = None  # the node is cut off
                await trio.sleep(0.2)  # a renewal in progress would replace the guard
                guard = docker._guards[workload.task_id].pid
                os.killpg(guard, signal.SIGSTOP if fault == "guard stopped" else signal.SIGKILL)
                if fault == "container paused":
                    await trio.to_thread.run_sync(harness.engine.api.pause, workload.name)
                if fault == "engine silent":
                    monkeypatch.setattr(executor, "kill", fail_to_answer)
                    monkeypatch.setattr(docker, "marks_of", fail_to_answer)
                exit = await controller.wait()
            assert (exit.code, exit.detail) == (137, LEASE_EXPIRED_DETAIL)
            assert (await inspect(harness, workload))["State"]["Status"] == "exited"
        finally:
            with trio.CancelScope(shield=True):
                await controller.remove()
            nursery.cancel_scope.cancel()
