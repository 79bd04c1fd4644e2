"""Prints everything that happens in a story, to find where two runs diverge.

    diff <(PYTHONHASHSEED=1 python -m tests.sim 7 --trace) <(PYTHONHASHSEED=2 python -m tests.sim 7 --trace) | head

`SimulationResult.hash` covers only actors' turns. The trace also has every task step, network message, planned key and log
line, so it shows a difference in order or content even if that does not change the turns of this story.
"""

from __future__ import annotations

import sys
from contextlib import redirect_stderr
from typing import Any
from unittest.mock import patch

from attrs import evolve

from swarm.actors.manager.planner_loop import ControlLoop
from swarm.testing.sim import virtual_time
from swarm.testing.sim.daemon_logs import CURRENT_NODE
from swarm.testing.sim.net import SimPipe
from swarm.testing.sim.turns import TurnRecorder
from tests.sim.runner import Setting


def print_trace(setting: Setting, seed: str) -> None:
    """Run one story and print its events, and then its result."""
    step_task, offer, add_turn, write = virtual_time._step_task, SimPipe.offer, TurnRecorder.add, sys.stdout.write
    pop_keys = ControlLoop._pop_dirty_keys

    def trace_step(runner: Any, task: Any) -> None:
        write(f"step {runner.clock.now} {task.context.get(CURRENT_NODE)} {task.coro.__qualname__}\n")
        step_task(runner, task)

    def trace_message(pipe: SimPipe, data: bytes) -> bool:
        write(f"message {pipe.source} to {pipe.target} {data!r}\n")
        return offer(pipe, data)

    def trace_turn(recorder: TurnRecorder, what: str) -> None:
        write(f"turn {what}\n")
        add_turn(recorder, what)

    def trace_plan(loop: ControlLoop[Any], count: int) -> tuple[str, ...]:
        keys = pop_keys(loop, count)
        write(f"plan {loop._planner.name} {keys}\n")
        return keys

    with (
        patch.object(ControlLoop, "_pop_dirty_keys", trace_plan),
        patch.object(virtual_time, "_step_task", trace_step),
        patch.object(SimPipe, "offer", trace_message),
        patch.object(TurnRecorder, "add", trace_turn),
        redirect_stderr(sys.stdout),
    ):
        result = evolve(setting, log=True).run(seed)
    print(evolve(result, wall_s=0.0))
