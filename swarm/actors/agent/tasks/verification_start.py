"""Starts the task of a backup's verification, and collects the observations that the leader bases its verdict on.

They are part of the task's status, so they survive a change of leader. The decisions are in `plan/backups/verdicts.py`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress

import trio
from attrs import evolve

from swarm.executors.base import Controller, ExecutorError, Running, TaskExited
from swarm.executors.capabilities import SupportsSurvey
from swarm.executors.exec import ExecSpec, SupportsExec
from swarm.model.backups.verification import StartReport
from swarm.model.logs import LogOptions
from swarm.plan.failures.retention import OUTPUT_BYTES_MAX, OUTPUT_LINES_MAX, truncate_output
from swarm.runtime.scope import run_shielded

UNCHECKED_RUN_S = 10.0
"""Seconds for which a task without a health check must keep running to count as started."""
CHECKED_RUN_S = 1.0
"""The same for a task with a health check. `Controller.start` also returns for a task that has exited with code 0."""
OUTPUT_TIMEOUT_S = 10.0


class StartFailed(TaskExited):
    """Raised when the task of a verification has exited or become unhealthy."""

    def __init__(self, cause: TaskExited, report: StartReport) -> None:
        super().__init__(str(cause), cause.exit)
        self.report = report


async def start_and_observe(controller: Controller, command: Sequence[str]) -> Running:
    """Start the task, run the check command if there is one, and return with a report. Raises `StartFailed`."""
    if not isinstance(controller, SupportsSurvey):
        raise ExecutorError("this node's executor cannot verify backups")
    try:
        running = await controller.start()
        has_health_check = await controller.has_health_check()
        with trio.move_on_after(CHECKED_RUN_S if has_health_check else UNCHECKED_RUN_S):
            exit = await controller.wait()
            raise TaskExited(f"the container exited with code {exit.code}", exit)
    except TaskExited as error:
        if error.exit.is_interrupted:  # that says nothing about the backup
            raise
        output = await _read_output(controller)
        raise StartFailed(error, StartReport(output=output, is_out_of_memory=error.exit.is_out_of_memory)) from None
    report = StartReport(True, has_health_check, await controller.survey_volumes())
    if command:
        report = await _run_check(controller, command, report)
    if report.check_exit_code:
        await _raise_if_interrupted(controller)
    return evolve(running, start_report=report)


async def _raise_if_interrupted(controller: Controller) -> None:
    """Raise `TaskExited` if the container has just been stopped from outside, which also kills its check command."""
    exit = None
    with trio.move_on_after(CHECKED_RUN_S), suppress(TaskExited):
        exit = await controller.wait()
    if exit is not None and exit.is_interrupted:
        raise TaskExited(exit.detail, exit)


async def _read_output(controller: Controller) -> tuple[str, ...]:
    lines: deque[bytes] = deque(maxlen=OUTPUT_LINES_MAX)
    with trio.move_on_after(OUTPUT_TIMEOUT_S), suppress(ExecutorError):
        async for line in controller.logs(LogOptions(tail=OUTPUT_LINES_MAX)):
            lines.append(line.data[:OUTPUT_BYTES_MAX])
    return truncate_output(list(lines))


async def _run_check(controller: object, command: Sequence[str], report: StartReport) -> StartReport:
    if not isinstance(controller, SupportsExec):
        raise ExecutorError("this node's executor cannot run a check command")
    tail = bytearray()

    async def keep_tail(data: bytes, is_error: bool) -> None:
        tail[:] = (tail + data)[-OUTPUT_BYTES_MAX:]

    process = await controller.run_program(ExecSpec(tuple(command)))
    try:
        code = await process.run(keep_tail)
    finally:
        await run_shielded(process.aclose)
    return evolve(report, check_exit_code=code, output=truncate_output(bytes(tail).splitlines()))
