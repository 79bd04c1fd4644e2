"""Runs short commands, such as health checks.

The beginning of their output is kept, and they are killed when they take too long.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping

import trio
from attrs import frozen

from swarm.ports import threads
from swarm.ports.system.accounts import Account

OUTPUT_BYTES_MAX = 4096
"""Bytes of the output that are kept, from its beginning. The rest is read and dropped."""
UNTHROTTLED_BYTES = 16 << 20
"""The number of bytes read at full speed. A command such as `yes` would otherwise keep the daemon busy."""
THROTTLE_S = 0.02
"""Pause between later reads of up to 64 KiB. Closing the pipe instead would make a correct check fail with SIGPIPE."""
OUTPUT_REST_S = 0.1
"""Seconds to read what a command wrote just before its end. A process that it left behind may keep the output open."""


@frozen
class Probe:
    """A command and how to run it. `account` None is this process's own."""

    command: tuple[str, ...]
    env: Mapping[str, str]
    directory: str
    account: Account | None = None


@frozen
class ProbeResult:
    """How the command ended. A negative `code` is a signal; None means that it was killed after its time."""

    code: int | None
    output: str


async def run(probe: Probe, timeout_s: float) -> ProbeResult:
    """Run the command and return its result. `OSError` when it cannot be run. If cancelled, kills the command's process
    group."""
    ours, theirs = os.pipe()
    said = bytearray()
    is_read = trio.Event()
    code: int | None = None
    problem: OSError | None = None

    async def read() -> None:
        read_bytes = 0
        async for piece in output:
            said.extend(piece[: OUTPUT_BYTES_MAX - len(said)])
            read_bytes += len(piece)
            if read_bytes > UNTHROTTLED_BYTES:
                await trio.sleep(THROTTLE_S)
        is_read.set()

    async with trio.lowlevel.FdStream(ours) as output, trio.open_nursery() as nursery:
        nursery.start_soon(read)
        try:
            with trio.move_on_after(timeout_s):
                code = (await _run(probe, theirs)).returncode
        except OSError as error:
            problem = error
        finally:
            os.close(theirs)
        with trio.move_on_after(OUTPUT_REST_S):
            await is_read.wait()
        nursery.cancel_scope.cancel()
    if problem is not None:
        raise problem
    return ProbeResult(code, said.decode("utf-8", "replace").strip())


async def _run(probe: Probe, output: int) -> subprocess.CompletedProcess[bytes]:
    account = probe.account
    return await threads.run_process(
        probe.command,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        check=False,
        deliver_cancel=kill_group,
        env=probe.env,
        cwd=probe.directory,
        start_new_session=True,
        user=account.user_id if account else None,
        group=account.group_id if account else None,
        extra_groups=account.groups if account else None,
    )


async def kill_group(process: trio.Process) -> None:
    """For `trio.run_process` with a session of its own: end the process with all that it has started."""
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
