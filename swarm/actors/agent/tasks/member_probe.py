"""Runs a member's `ready` command for as long as the task runs. `model/readiness.py` interprets the results."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from swarm.executors.base import ExecutorError
from swarm.executors.exec import Disconnectable, ExecProcess, ExecSpec
from swarm.model.health import FailedProbe, format_probe_output
from swarm.model.readiness import PROBE_TIMEOUT_S, MemberStatus, advance_member_status, compute_member_probe_interval_s
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.specs.services import get_ready_command
from swarm.ports.clock import Clock
from swarm.runtime.scope import run_shielded

OUTPUT_BYTES_MAX = 4096
START_RETRY_S = 1.0

ProgramStarter = Callable[[ExecSpec], Awaitable[ExecProcess]]


async def watch_member(
    spec: ServiceSpec,
    start: ProgramStarter,
    clock: Clock,
    current: MemberStatus,
    report: Callable[[MemberStatus], Awaitable[None]],
) -> None:
    """Probe the member until canceled, and call `report` whenever its status changes."""
    health = spec.task.runtime.health if isinstance(spec.task.runtime, ContainerSpec) else None
    while True:
        failure = await _probe(start, get_ready_command(spec), (health and health.timeout_s) or PROBE_TIMEOUT_S)
        status = advance_member_status(current, failure, clock.now())
        if status != current:
            current = status
            await report(status)
        await trio.sleep(compute_member_probe_interval_s(health, current, clock.now()))


async def _probe(start: ProgramStarter, command: tuple[str, ...], timeout_s: float) -> FailedProbe | None:
    """Run the command, and return None if it passes in time. A container that a backup has paused is tried again."""
    cause = ""
    with trio.move_on_after(timeout_s) as timeout:
        while True:
            try:
                code, output = await _run_program(await start(ExecSpec(command)), timeout)
                return FailedProbe(format_probe_output(f"exit code {code}: {output}".rstrip(": \n"))) if code else None
            except ExecutorError as error:
                cause = f": {error}"
            await trio.sleep(START_RETRY_S)
    return FailedProbe(format_probe_output(f"no result in {timeout_s:g} s{cause}"))


async def _run_program(process: ExecProcess, timeout: trio.CancelScope) -> tuple[int, str]:
    output = bytearray()

    async def collect(data: bytes, is_error: bool) -> None:
        output.extend(data[: OUTPUT_BYTES_MAX - len(output)])

    try:
        return await process.run(collect), output.decode(errors="replace")
    finally:
        # Kill only a command that hangs. A server that runs as process 1 may mistake a killed orphan for its own child.
        if isinstance(process, Disconnectable) and not timeout.cancel_called:
            await run_shielded(process.disconnect)
        else:
            await run_shielded(process.aclose)
