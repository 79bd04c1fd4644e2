"""The agent asks its start gate before it prepares a task, and again before it starts it."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from swarm.actors.agent.tasks.volume_gate import NotAdmitted
from swarm.executors.base import Workload
from swarm.model.ids import TaskId
from tests.actors.agent.world import Bench, S, task


@pytest.mark.parametrize("refuses_start", [False, True])
async def test_refused_task_shows_the_reason_and_starts_soon_after_admission(
    refuses_start: bool, autojump_clock: MockClock
) -> None:
    class Gate:
        async def admit(self, workload: Workload, *, is_starting: bool) -> None:
            if is_starting == refuses_start and trio.current_time() < 100:
                raise NotAdmitted("volume data is on w2")

    bench = Bench(start_gate=Gate())
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(99)
        status = bench.dispatcher.statuses[TaskId("a")]
        assert (status.state, status.error) == (S.STARTING if refuses_start else S.PREPARING, "volume data is on w2")
        assert not bench.machine.list_running()
        await trio.sleep(5)
        assert bench.dispatcher.states("a")[-1] is S.RUNNING
