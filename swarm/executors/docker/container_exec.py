"""Programs inside of containers, through the engine's own `exec`.

The engine forgets a program whose caller has gone, and lets it run. So it is ended here: by its process, or with a `kill`
inside of the container if the engine's processes are not visible or belong to others.
"""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from itertools import count

import trio
from attrs import define, field

from swarm.backoff import Backoff
from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.calls import ANSWER_S, EngineCalls, Hijacked, refusal
from swarm.executors.exec import Lending, Output, Program
from swarm.ports.clock import monotonic_seconds
from swarm.ports.system import processes
from swarm.ports.system.sessions import end_session
from swarm.runtime.scope import to_the_end

FRAME_BYTES = 8
"""The engine puts a head before each part of the output, unless the program has a terminal: its kind, and its size."""
ERRORS = 2
"""The kind of what a program writes to its errors."""
POLL_S_MIN = 0.002
POLL_S_MAX = 0.5
"""Seconds between two questions about a program that has closed its output and still runs."""
OUTPUT_BYTES_MAX = 64 * 1024
"""What is kept of a command's output."""
KILL_S = 5.0
"""Seconds for a `kill` inside of the container."""
MARK = "SWARM_EXEC"
"""The variable by which a program is found inside of its container."""
KILL = f'for p in /proc/[0-9]*; do grep -q "{MARK}=$1" $p/environ && kill -$2 ${{p#/proc/}}; done 2>/dev/null'


@define(eq=False)
class ContainerPrograms:
    """Runs programs in containers."""

    engine: EngineCalls
    _marks: Iterator[int] = field(factory=count)

    async def run(self, container: str, program: Program) -> ContainerProgram:
        """Start a program. A caller who gives up meanwhile leaves none behind."""
        made = await self.make(container, program)
        async with AsyncExitStack() as given_up:
            given_up.push_async_callback(to_the_end, made.aclose)
            await made.start()
            if program.has_terminal and program.rows:
                await made.resize(program.rows, program.columns)
            given_up.pop_all()
        return made

    async def output_of(self, container: str, command: str) -> str:
        """What a shell command prints, which ends if the caller gives up. Raises `ExecutorError` if it fails."""
        output = bytearray()

        async def take(data: bytes, is_error: bool) -> None:
            if len(output) < OUTPUT_BYTES_MAX:
                output.extend(data)

        program = await self.run(container, Program(("/bin/sh", "-c", command)))
        try:
            code = await program.run(take)
        finally:
            await to_the_end(program.aclose)
        text = output.decode("utf-8", "replace").strip()
        if code != 0:
            raise ExecutorError(f"exit code {code}: {text}")
        return text

    async def make(self, container: str, program: Program) -> ContainerProgram:
        """Prepare a program, which then waits for `start`."""
        mark = f"{monotonic_seconds():.6f}-{next(self._marks)}"  # no other program of this machine has it
        wanted = {
            "AttachStdin": program.has_input,
            "AttachStdout": True,
            "AttachStderr": True,
            "Tty": program.has_terminal,
            "Cmd": program.command,
            "Env": [f"{MARK}={mark}", *program.env],
            "User": program.user,
            "WorkingDir": program.dir,
            "Privileged": program.privileged,
        }
        made = await self.engine.ask("POST", f"/containers/{container}/exec", wanted)
        return ContainerProgram(self, container, made["Id"], mark, program.has_terminal)


@define(eq=False)
class ContainerProgram:
    """A `RunningProgram` in a container."""

    _programs: ContainerPrograms
    _container: str
    _id: str
    _mark: str
    _has_terminal: bool
    _opened: Hijacked | None = None
    _code: int | None = None
    _is_read: trio.Event | None = None
    """Set when the borrower of the terminal has read all of it; None while nobody has borrowed it."""

    @property
    def _connection(self) -> Hijacked:
        assert self._opened is not None, "the program was started"
        return self._opened

    async def start(self) -> None:
        """Start the program, which waits until now."""
        body = json.dumps({"Detach": False, "Tty": self._has_terminal}).encode()
        head = "Connection: Upgrade", "Upgrade: tcp", "Content-Type: application/json", f"Content-Length: {len(body)}"
        self._opened = await self._programs.engine.hijack("POST", f"/exec/{self._id}/start", head, body)
        if await self._opened.head() >= 300:
            raise ExecutorError(refusal(await self._opened.rest()))

    def lend(self, offer: Lending) -> bytes | None:
        descriptor = self._connection.fileno()
        if not self._has_terminal or descriptor is None or not offer(descriptor):
            return None
        self._is_read = trio.Event()
        return self._connection.early

    async def run(self, output: Output) -> int:
        if self._is_read is not None:
            await self._is_read.wait()
        else:
            await (self._copy_raw(output) if self._has_terminal else self._copy_parts(output))
        backoff = Backoff(POLL_S_MIN, POLL_S_MAX)
        # The Engine API has no call that waits for the end of an exec process, so poll.
        while (found := await self._programs.engine.ask("GET", f"/exec/{self._id}/json"))["Running"]:  # noqa: ASYNC110
            await trio.sleep(backoff.next_delay_s())
        self._code = int(found["ExitCode"] or 0)
        return self._code

    async def _copy_raw(self, output: Output) -> None:
        while data := await self._connection.receive():
            await output(data, False)

    async def _copy_parts(self, output: Output) -> None:
        buffer, left, is_error = b"", 0, False
        while data := await self._connection.receive():
            buffer += data
            while buffer:
                if not left:
                    if len(buffer) < FRAME_BYTES:
                        break
                    is_error, left = buffer[0] == ERRORS, int.from_bytes(buffer[4:FRAME_BYTES], "big")
                    buffer = buffer[FRAME_BYTES:]
                    continue
                part, buffer = buffer[:left], buffer[left:]
                left -= len(part)
                await output(part, is_error)

    async def send(self, data: bytes) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await self._connection.stream.send_all(data)

    async def send_end(self) -> None:
        if self._is_read is not None:
            self._is_read.set()
            return
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await self._connection.stream.send_eof()

    async def resize(self, rows: int, columns: int) -> None:
        with suppress(ExecutorError):  # it has just ended
            await self._programs.engine.ask("POST", f"/exec/{self._id}/resize?h={rows}&w={columns}")

    async def signal(self, name: str) -> None:
        number, leader = processes.signal_number(name), await self._process()
        try:
            if leader is not None:
                processes.signal_group(leader, number)
        except PermissionError:
            await self._kill_inside(number)

    async def disconnect(self) -> None:
        """Leave the program alone."""
        if self._opened is not None:
            await trio.aclose_forcefully(self._opened.stream)

    async def aclose(self) -> None:
        await self.disconnect()
        if self._code is not None:
            return
        with suppress(ExecutorError), trio.move_on_after(ANSWER_S):
            try:
                leader = await self._process()
                if leader is not None:
                    await end_session(leader)
            except PermissionError:
                for number in (signal.SIGHUP, signal.SIGKILL):
                    await self._kill_inside(number)
                    await trio.sleep(POLL_S_MAX)

    async def _process(self) -> processes.ProcessId | None:
        """The program's process on this machine; None if it has ended. Raises `PermissionError` when this machine does not show
        it: the engine runs on another one, or this daemon in a container."""
        found = await self._programs.engine.ask("GET", f"/exec/{self._id}/json")
        if not found["Running"]:
            return None
        seen = processes.stat(found["Pid"]) if found.get("Pid") else None
        if seen is None or found["ContainerID"] not in processes.control_groups(seen.id.pid):
            raise PermissionError
        return seen.id

    async def _kill_inside(self, number: int) -> None:
        """Signal the program, and what it started, as root of the container."""
        kill = Program(("sh", "-c", KILL, "sh", self._mark, str(int(number))), user="0")
        with trio.move_on_after(KILL_S):
            killer = await self._programs.make(self._container, kill)
            try:
                await killer.start()
                await killer.run(_ignore)
            finally:
                await killer.disconnect()


async def _ignore(data: bytes, is_error: bool) -> None:
    """What a `kill` says about a program that has just ended."""
