"""Runs one restic process, and stops it if it is canceled, if its target stalls, or if the daemon dies.

restic runs under a small shell script, whose standard input is a pipe from the daemon. When the pipe closes, the script
interrupts restic, which then removes its lock, and kills it a few seconds later. The daemon closes the pipe to cancel,
and the kernel closes it if the daemon is killed. `PR_SET_PDEATHSIG` would send only one signal, and would send it when
the thread that started the process ends.

Keys and input data are passed as in-memory files, so they never reach a disk and need no cleanup after a crash.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from io import FileIO
from pathlib import Path

import trio
from attrs import define, field

from swarm.classes import frozen
from swarm.ports import threads
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.backups.restic_errors import ErrorOutput
from swarm.ports.system.syscalls import create_memfd

UNLOCK_GRACE_S = 5
"""Seconds that an interrupted restic is given to remove its lock."""
ACTIVITY_BYTES_MIN = 16 * 1024
ACTIVITY_CPU_S_MIN = 2.0
"""restic counts as active whenever it has transferred `ACTIVITY_BYTES_MIN` more bytes, or used this much more CPU time."""
BULK_TRANSFER_BYTES_MIN = 4 * 1024 * 1024
LINE_BYTES_MAX = 1024 * 1024
_READ_BYTES = 64 * 1024
_SIGNAL_STATUS_BASE = 128
_PID_PREFIX = b"restic-pid "
_SUPERVISOR_SCRIPT = """
input=$1 grace=$2; shift 2
exec 3<&0
nice -n 10 "$@" <"$input" 3<&- &
restic=$!
echo "restic-pid $restic" >&2
{
    read -r _ <&3
    while [ "$grace" -gt 0 ]; do kill -INT "$restic"; sleep 1; grace=$((grace - 1)); done
    kill -KILL "$restic"; sleep 1; kill -KILL 0
} >/dev/null 2>&1 &
watcher=$!
wait "$restic"; status=$?
{ kill "$watcher"; wait "$watcher"; } 2>/dev/null
exit "$status"
"""
"""SIGINT is repeated because restic ignores it while it starts. The last `kill` ends the script if restic is stuck on a
file system that does not respond.
"""


@frozen
class StallLimits:
    """How long restic may be inactive before its target counts as unresponsive."""

    request_s: float = 60.0
    bulk_s: float = 300.0
    """The limit that replaces `request_s` once restic has written `BULK_TRANSFER_BYTES_MIN`. Buffers may then take long
    to drain over a slow link.
    """
    poll_interval_s: float = 1.0


@frozen
class ResticCommand:
    """A restic command line, with the working directory, input and callbacks of its process."""

    arguments: Sequence[str]
    directory: Path = Path("/")
    input: bytes = field(default=b"", repr=False)
    takes_lock: bool = False
    is_done: Callable[[], bool] | None = None
    """For a command that holds no exclusive lock, a function that returns whether only the deletion of locks remains."""
    on_output: Callable[[bytes], None] = field(default=lambda data: None, repr=False)
    """A callback that receives the standard output in pieces."""
    on_written: Callable[[int], None] = lambda size_bytes: None
    """A callback that regularly receives the number of bytes that restic has written."""
    on_error_line: Callable[[str], None] = lambda line: None
    """A callback that receives each line of the error output, which may contain credentials."""
    cache_option: str = ""
    """`--no-cache` or `--cache-dir=PATH`, for a command that must not use the node's cache."""


class LineSplitter:
    """Passes each complete line of a stream to a callback. Overlong lines are truncated."""

    def __init__(self, on_line: Callable[[bytes], None]) -> None:
        self._on_line = on_line
        self._rest = b""

    def feed(self, data: bytes) -> None:
        """Process the next piece of the stream."""
        *lines, rest = (self._rest + data).split(b"\n")
        self._rest = rest[:LINE_BYTES_MAX]
        for line in lines:
            self._on_line(line)


def create_private_file(stack: ExitStack, content: bytes) -> str:
    """Return the path of an in-memory file that only this user can read. The file exists until `stack` is closed."""
    file = stack.enter_context(open(create_memfd("restic"), "wb"))  # noqa: SIM115  # closed by the stack
    os.fchmod(file.fileno(), 0o600)
    file.write(content)
    file.flush()
    # ssh closes the descriptors that it inherits, so the path refers to this process's descriptor.
    return f"/proc/{os.readlink('/proc/self')}/fd/{file.fileno()}"


@frozen
class _Usage:
    """The resources that a process has used since it started."""

    read_bytes: int = 0
    written_bytes: int = 0
    cpu_s: float = 0.0

    def shows_activity_since(self, earlier: _Usage) -> bool:
        transferred_bytes = self.read_bytes + self.written_bytes - earlier.read_bytes - earlier.written_bytes
        return transferred_bytes >= ACTIVITY_BYTES_MIN or self.cpu_s - earlier.cpu_s >= ACTIVITY_CPU_S_MIN


@define(repr=False)
class ResticProcess:
    """One run of a command."""

    _command: ResticCommand
    _environment: Mapping[str, str]
    _errors: ErrorOutput
    _limits: StallLimits
    _scope: trio.CancelScope = field(factory=trio.CancelScope, init=False)
    _failure: ResticError | None = field(default=None, init=False)
    _pid: int = field(default=0, init=False)
    _output_bytes: int = field(default=0, init=False)

    async def run(self) -> None:
        """Run the command to its end. Raise `ResticError` if it fails, or `OSError` if pipes cannot be created."""
        with ExitStack() as stack, self._scope:
            status = await self._supervise(stack)
        if self._failure is not None:
            raise self._failure
        if status < 0 or status - _SIGNAL_STATUS_BASE in signal.valid_signals():
            number = -status if status < 0 else status - _SIGNAL_STATUS_BASE
            hint = "; check whether the node ran out of memory" if number == signal.SIGKILL else ""
            raise ResticError(ResticErrorKind.KILLED, f"restic was ended by signal {number}{hint}")
        if self._errors.lock_problem and self._is_done():
            raise self._errors.build_lock_error()
        if status or self._errors.silent_failure:
            raise self._errors.build_exit_error(status)
        if self._errors.lock_problem:  # restic exits with code 0 although its lock remains
            raise self._errors.build_lock_error()

    def _is_done(self) -> bool:
        return self._command.is_done is not None and self._command.is_done()

    async def _supervise(self, stack: ExitStack) -> int:
        """Start the script, follow its output, and return its exit status."""
        command, grace_s = self._command, UNLOCK_GRACE_S if self._command.takes_lock else 0
        (script_input, lifeline), (output, script_output), (errors, script_errors) = (
            _open_pipe(stack) for _ in range(3)
        )

        input_path = create_private_file(stack, command.input)

        async def stop(process: trio.Process) -> None:
            lifeline.close()
            try:
                await trio.sleep(grace_s + 2)  # trio cancels this when the script has exited
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)  # also ends ssh

        run_script = partial(
            threads.run_process,
            ["/bin/sh", "-c", _SUPERVISOR_SCRIPT, "sh", input_path, str(grace_s), *command.arguments],
            stdin=script_input.fileno(),
            stdout=script_output.fileno(),
            stderr=script_errors.fileno(),
            # With the reading ends open, restic is not killed by SIGPIPE while it cleans up after the daemon's death.
            pass_fds=(output.fileno(), errors.fileno()),
            env=self._environment,
            cwd=command.directory,
            start_new_session=True,
            check=False,
            deliver_cancel=stop,
        )
        async with trio.open_nursery() as nursery, trio.open_nursery() as watchdog:
            try:
                process: trio.Process = await nursery.start(run_script)
            except OSError as error:  # the nursery would wrap it in an exception group
                self._failure = self._errors.build_error(ResticErrorKind.OTHER, f"cannot start restic: {error}")
                return 1
            for pipe in (script_input, script_output, script_errors):
                pipe.close()
            watchdog.start_soon(self._watch_activity)
            nursery.start_soon(self._read_pipe, output, command.on_output)
            await self._read_pipe(errors, LineSplitter(self._handle_error_line).feed)
            status = await process.wait()
            watchdog.cancel_scope.cancel()
        return status

    async def _read_pipe(self, pipe: FileIO, on_data: Callable[[bytes], None]) -> None:
        while True:
            await trio.lowlevel.wait_readable(pipe)
            if not (data := pipe.read(_READ_BYTES)):
                return
            self._output_bytes += len(data)
            on_data(data)

    def _handle_error_line(self, line: bytes) -> None:
        if not self._pid and line.startswith(_PID_PREFIX):
            self._pid = int(line.removeprefix(_PID_PREFIX))
            return
        text = line.decode(errors="replace")
        self._command.on_error_line(text)
        self._errors.add_line(text, trio.current_time())
        if self._errors.should_give_up:
            self._abort(self._errors.build_retry_error())
        # restic also deletes a lock whenever it refreshes it, and a failure to do so need not end the command.
        elif self._errors.is_lock_stuck and self._is_done():
            self._abort(self._errors.build_lock_error())

    def _abort(self, error: ResticError) -> None:
        error.is_aborted = True
        self._failure = self._failure or error
        self._scope.cancel()

    async def _watch_activity(self) -> None:
        """Abort the command once restic has been inactive for too long.

        restic's progress reports cannot show inactivity: they count bytes as they are read, long before they are uploaded.
        """
        # Polls are counted instead of measuring time, so a period in which the whole host was frozen does not count.
        last_active, idle_s = _Usage(), 0.0
        while True:
            await trio.sleep(self._limits.poll_interval_s)
            if (usage := self._read_usage()) is None:
                continue
            self._command.on_written(usage.written_bytes)
            idle_s += self._limits.poll_interval_s
            if usage.shows_activity_since(last_active):
                last_active, idle_s = usage, 0.0
            is_bulk = usage.written_bytes >= BULK_TRANSFER_BYTES_MIN
            if idle_s >= (limit_s := self._limits.bulk_s if is_bulk else self._limits.request_s):
                cause = f": {self._errors.retry_cause}" if self._errors.retry_cause else ""
                text = f"the target has not responded for {limit_s:g} s{cause}"
                self._abort(self._errors.build_error(ResticErrorKind.OTHER, text))

    def _read_usage(self) -> _Usage | None:
        """Return restic's usage, without its output to this process. Return None if the kernel does not report it."""
        try:
            counters = dict(line.split(": ") for line in Path(f"/proc/{self._pid}/io").read_text().splitlines())
            user_ticks, system_ticks = Path(f"/proc/{self._pid}/stat").read_text().rpartition(")")[2].split()[11:13]
            cpu_s = (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")
            return _Usage(int(counters["rchar"]), max(0, int(counters["wchar"]) - self._output_bytes), cpu_s)
        except (OSError, ValueError, KeyError):
            return None


def _open_pipe(stack: ExitStack) -> tuple[FileIO, FileIO]:
    reader, writer = os.pipe()
    return stack.enter_context(FileIO(reader, "r")), stack.enter_context(FileIO(writer, "w"))
