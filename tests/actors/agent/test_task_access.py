"""Programs inside of this node's tasks."""

from __future__ import annotations

from typing import Any

import trio

from swarm.actors.agent.task_access import GetEntrance
from swarm.executors.exec import Program
from swarm.model.ids import TaskId
from tests.actors.agent.world import Bench, task


async def test_programs_run_inside_of_a_task_that_must_never_run_twice(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.first = (bench.assignments(task("a", service="ledger"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(5)
        controller = await agent.ask(GetEntrance(TaskId("a")), timeout_s=1)
        await (await controller.run_program(Program(("true",)))).aclose()
    assert "entered" in bench.did("a")
