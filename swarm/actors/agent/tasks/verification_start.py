"""Starts the task of a backup's verification, and collects the observations that the leader bases its verdict on.

They are part of the task's status, so they survive a change of leader. The decisions are in `plan/backups/verdicts.py`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import NoReturn

import trio
from attrs import evolve

from swarm.executors.base import Controller, ExecutorError, Running, TaskExited, Workload
from swarm.executors.capabilities import SupportsSurvey
from swarm.executors.exec import ExecSpec, SupportsExec
from swarm.executors.health import HealthCheckFailed
from swarm.executors.race import race
from swarm.model.backups.verification import StartReport
from swarm.model.logs import LogOptions
from swarm.model.specs import ContainerSpec
from swarm.model.text.quantities import format_span
from swarm.model.volumes.programs import guess_program
from swarm.model.volumes.server_state import ServerState, assess_server
from swarm.plan.failures.retention import OUTPUT_BYTES_MAX, OUTPUT_LINES_MAX, truncate_output
from swarm.runtime.scope import run_shielded

UNCHECKED_RUN_S = 10.0
"""Seconds for which a task without a health check must keep running to count as started, and again after a recovery."""
CHECKED_RUN_S = 1.0
"""The same for a task with a health check. `Controller.start` also returns for a task that has exited with code 0."""
OPEN_TIMEOUT_S = 300.0
"""Seconds within which a task must open its database. The recovery that follows is limited only by the leader's timeout."""
POLL_INTERVAL_S = 1.0
OUTPUT_TIMEOUT_S = 10.0


class StartFailed(TaskExited):
    """Raised when the task of a verification has exited or become unhealthy."""

    def __init__(self, cause: TaskExited, report: StartReport) -> None:
        super().__init__(str(cause), cause.exit)
        self.report = report


class _ServerWatch:
    """Follows the database server of one task, if it has one."""

    def __init__(self, controller: SupportsSurvey, container: ContainerSpec) -> None:
        self._controller = controller
        self._expected = guess_program(container).server
        self.state = ServerState.UNOPENED
        """The result of the latest observation."""

    async def follow(self) -> NoReturn:
        """Keep `state` up to date while the task waits for its health check."""
        while self.state is not ServerState.SETTLED:
            await trio.sleep(POLL_INTERVAL_S)
            with suppress(ExecutorError):
                seen = await self._controller.observe_server()
                self.state = assess_server(seen, self._expected, is_healthy=False) if seen.opened else self.state
        # A server that is stopped for failing its health check would look as if it were recovering again.
        await trio.sleep_forever()

    async def wait_until_settled(self, *, is_healthy: bool) -> None:
        """Return once the task has been running for long enough, and its database server, if any, is ready.

        Raises `ExecutorError` if the server does not open its database within `OPEN_TIMEOUT_S`.
        """
        while True:
            await trio.sleep(CHECKED_RUN_S if is_healthy else UNCHECKED_RUN_S)
            if await self._is_settled(is_healthy):
                return
            deadline = trio.current_time() + OPEN_TIMEOUT_S
            while not await self._is_settled(is_healthy):
                if self.state is ServerState.UNOPENED and trio.current_time() >= deadline:
                    raise ExecutorError(f"it did not open the backup's database in {format_span(OPEN_TIMEOUT_S)}")
                await trio.sleep(POLL_INTERVAL_S)

    async def _is_settled(self, is_healthy: bool) -> bool:
        self.state = assess_server(await self._controller.observe_server(), self._expected, is_healthy=is_healthy)
        return self.state is ServerState.SETTLED


async def start_and_observe(controller: Controller, workload: Workload) -> Running:
    """Start the task, wait for its server, run the check command if there is one, and return with a report.

    Raises `StartFailed`. Any other error leaves the task without a report, which makes the verification inconclusive.
    """
    container = workload.spec.task.runtime
    assert workload.verification is not None, "the task must be a verification's"
    if not isinstance(controller, SupportsSurvey) or not isinstance(container, ContainerSpec):
        raise ExecutorError("this node's executor cannot verify backups")
    command, server = workload.verification.command, _ServerWatch(controller, container)
    try:
        running: Running = await race(controller.start, server.follow)
        has_health_check = await controller.has_health_check()
        if exit := await race(controller.wait, partial(server.wait_until_settled, is_healthy=has_health_check)):
            raise TaskExited(f"the container exited with code {exit.code}", exit)
    except TaskExited as error:
        if error.exit.is_interrupted:  # that says nothing about the backup
            raise
        if isinstance(error, HealthCheckFailed) and server.state is ServerState.RECOVERING:
            raise TaskExited(f"its database was still recovering: {error}", error.exit) from None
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
