"""Running exec processes in this node's tasks."""

from __future__ import annotations

from typing import Any

import trio

from swarm.actors.agent.task_access import GetExecController
from swarm.executors.exec import ExecSpec
from swarm.model.ids import TaskId
from tests.actors.agent.world import Bench, task


async def test_exec_works_in_an_at_most_once_task(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.first = (bench.assignments(task("a", service="ledger"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(5)
        controller = await agent.ask(GetExecController(TaskId("a")), timeout_s=1)
        await (await controller.run_program(ExecSpec(("true",)))).aclose()
    assert "entered" in bench.did("a")
