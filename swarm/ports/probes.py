"""Runs short commands, such as health checks.

Only the beginning of their output is kept, and they are killed if they time out.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping

import trio

from swarm.classes import frozen
from swarm.ports import threads
from swarm.ports.system.accounts import Account

OUTPUT_BYTES_MAX = 4096
"""The number of bytes kept from the beginning of the output. The rest is read and discarded."""
UNTHROTTLED_BYTES = 16 << 20
"""The number of output bytes that are read at full speed before reading is throttled. Without throttling, a command
such as `yes` would keep the daemon busy.
"""
THROTTLE_DELAY_S = 0.02
"""The delay between reads of up to 64 KiB once `UNTHROTTLED_BYTES` is exceeded. Closing the pipe instead would make a
correct check fail with SIGPIPE.
"""
OUTPUT_DRAIN_S = 0.1
"""Seconds to keep reading output after the command exits. The wait is limited because a leftover child process may hold
the pipe open.
"""


@frozen
class Probe:
    """A command and how to run it. If `account` is None, it runs as the current user."""

    command: tuple[str, ...]
    env: Mapping[str, str]
    directory: str
    account: Account | None = None


@frozen
class ProbeResult:
    """The result of a probe. A negative `code` is a signal number, and None means that the command timed out and was
    killed.
    """

    code: int | None
    output: str


async def run_probe(probe: Probe, timeout_s: float) -> ProbeResult:
    """Run the command and return its result. Raises `OSError` if it cannot be started. On cancellation, its process
    group is killed.
    """
    read_fd, write_fd = os.pipe()
    captured = bytearray()
    is_read = trio.Event()
    code: int | None = None
    problem: OSError | None = None

    async def read_output() -> None:
        read_bytes = 0
        async for piece in output:
            captured.extend(piece[: OUTPUT_BYTES_MAX - len(captured)])
            read_bytes += len(piece)
            if read_bytes > UNTHROTTLED_BYTES:
                await trio.sleep(THROTTLE_DELAY_S)
        is_read.set()

    async with trio.lowlevel.FdStream(read_fd) as output, trio.open_nursery() as nursery:
        nursery.start_soon(read_output)
        try:
            with trio.move_on_after(timeout_s):
                code = (await _run_command(probe, write_fd)).returncode
        except OSError as error:
            # Re-raised after the nursery exits, so that it is not wrapped in an exception group.
            problem = error
        finally:
            os.close(write_fd)
        with trio.move_on_after(OUTPUT_DRAIN_S):
            await is_read.wait()
        nursery.cancel_scope.cancel()
    if problem is not None:
        raise problem
    return ProbeResult(code, captured.decode("utf-8", "replace").strip())


async def _run_command(probe: Probe, output: int) -> subprocess.CompletedProcess[bytes]:
    account = probe.account
    return await threads.run_process(
        probe.command,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        check=False,
        deliver_cancel=kill_process_group,
        env=probe.env,
        cwd=probe.directory,
        start_new_session=True,
        user=account.user_id if account else None,
        group=account.group_id if account else None,
        extra_groups=account.groups if account else None,
    )


async def kill_process_group(process: trio.Process) -> None:
    """Kill a process and its whole process group. Use it as `deliver_cancel` for a `trio.run_process` that starts a new
    session.
    """
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
