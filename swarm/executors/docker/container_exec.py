"""Runs exec processes in containers through the engine's exec API.

The engine leaves an exec process running after its caller disconnects, so this module terminates it. It signals the
process directly, or runs `kill` inside the container if the engine's processes are not visible or belong to another
user.
"""

from __future__ import annotations

import json
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, suppress
from itertools import count

import trio
from attrs import define, field

from swarm.backoff import Backoff
from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.calls import (
    RESPONSE_TIMEOUT_S,
    HijackedEngineConnection,
    RawEngineClient,
    format_engine_refusal,
)
from swarm.executors.exec import DescriptorOffer, ExecOutputCallback, ExecSpec
from swarm.ports.clock import monotonic_seconds
from swarm.ports.system import processes
from swarm.ports.system.sessions import terminate_session
from swarm.runtime.scope import run_shielded

FRAME_HEADER_BYTES = 8
"""The size of the header (stream type and length) that precedes each output frame, unless the process has a terminal."""
STDERR_STREAM_TYPE = 2
"""The stream type that marks a frame as stderr."""
POLL_INTERVAL_MIN_S = 0.002
POLL_INTERVAL_MAX_S = 0.5
"""The maximum number of seconds between status checks of a process that has closed its output but is still running."""
OUTPUT_BYTES_MAX = 64 * 1024
"""The maximum number of bytes of a command's output to keep. Any further output is discarded."""
KILL_TIMEOUT_S = 5.0
"""Seconds allowed for running `kill` inside the container."""
PAUSE_WAIT_S = 15.0
"""Seconds to wait for a paused container. A volume's copy or backup pauses it for at most 10 seconds."""
PAUSED_REFUSAL = "unpause the container"
"""Part of the engine's refusal to create or start an exec process in a paused container. Other refusals have the
same HTTP status, so only the text identifies it.
"""
RUNTIME_PAUSED_REFUSAL = "cannot exec in a paused"
"""A substring of the error from containerd or runc if the container is paused after the engine accepted the exec."""
NOT_STARTED_EXIT_CODE = 126
"""The engine's exit code for a process that could not start. After some refusals, it records no code at all."""
EXEC_TAG_VARIABLE = "SWARM_EXEC"
"""The environment variable that identifies an exec process inside its container."""
DETACH_KEYS = ",".join(["ctrl-^", *["ctrl-_", "ctrl-]", "ctrl-@"] * 5])
"""The key sequence on which the engine detaches from a terminal, chosen so that nobody types it.

Detaching cannot be turned off, and the engine holds back the sequence's first key until the next key arrives. With the
default sequence, that key is Ctrl-P, which shells and editors use.
"""
KILL_SCRIPT = (
    f'for p in /proc/[0-9]*; do grep -q "{EXEC_TAG_VARIABLE}=$1" $p/environ && kill -$2 ${{p#/proc/}}; done 2>/dev/null'
)


@define(eq=False)
class ContainerExecRunner:
    """Runs exec processes in containers."""

    engine: RawEngineClient
    _marks: Iterator[int] = field(factory=count)

    async def run(self, container: str, program: ExecSpec) -> ContainerExecProcess:
        """Start an exec process. If the caller is canceled during startup, the process is terminated."""
        deadline = trio.current_time() + PAUSE_WAIT_S
        while True:
            try:
                return await self._start(container, program)
            except ExecutorError as error:
                # A refused process has not run, so another attempt cannot repeat its effects.
                if PAUSED_REFUSAL not in str(error) or trio.current_time() > deadline:
                    raise
            await trio.sleep(POLL_INTERVAL_MAX_S)

    async def _start(self, container: str, program: ExecSpec) -> ContainerExecProcess:
        process = await self.create(container, program)
        async with AsyncExitStack() as cleanup:
            cleanup.push_async_callback(run_shielded, process.aclose)
            await process.start()
            # Engines before 23.0 ignore `ConsoleSize`.
            if program.has_terminal and program.rows:
                await process.resize(program.rows, program.columns)
            await process.check_not_paused()
            cleanup.pop_all()
        return process

    async def capture_output(self, container: str, command: str) -> str:
        """Run a shell command in a container and return its output. The command is terminated if the caller is
        canceled. Raises `ExecutorError` if it fails.
        """
        output = bytearray()

        async def collect_output(data: bytes, is_error: bool) -> None:
            if len(output) < OUTPUT_BYTES_MAX:
                output.extend(data)

        program = await self.run(container, ExecSpec(("/bin/sh", "-c", command)))
        try:
            code = await program.run(collect_output)
        finally:
            await run_shielded(program.aclose)
        text = output.decode("utf-8", "replace").strip()
        if code != 0:
            raise ExecutorError(f"exit code {code}: {text}")
        return text

    async def create(self, container: str, program: ExecSpec) -> ContainerExecProcess:
        """Create an exec process without starting it."""
        mark = f"{monotonic_seconds():.6f}-{next(self._marks)}"  # unique among the exec processes on this host
        body = {
            "AttachStdin": program.has_input,
            "AttachStdout": True,
            "AttachStderr": True,
            "Tty": program.has_terminal,
            "Cmd": program.command,
            "Env": [f"{EXEC_TAG_VARIABLE}={mark}", *program.env],
            "User": program.user,
            "WorkingDir": program.dir,
            "Privileged": program.privileged,
            "DetachKeys": DETACH_KEYS,
        }
        if program.has_terminal and program.rows > 0 and program.columns > 0:
            body["ConsoleSize"] = (program.rows, program.columns)
        response = await self.engine.ask("POST", f"/containers/{container}/exec", body)
        return ContainerExecProcess(self, container, response["Id"], mark, program.has_terminal)


@define(eq=False)
class ContainerExecProcess:
    """An exec process in a container. Implements `ExecProcess`."""

    _programs: ContainerExecRunner
    _container: str
    _id: str
    _mark: str
    _has_terminal: bool
    _opened: HijackedEngineConnection | None = None
    _code: int | None = None
    _is_read: trio.Event | None = None
    """An event that is set once all terminal output has been read by the caller that borrowed the terminal's file
    descriptor (see `lend`). None if the descriptor has not been lent.
    """

    @property
    def _connection(self) -> HijackedEngineConnection:
        assert self._opened is not None, "the exec process must have been started"
        return self._opened

    async def start(self) -> None:
        """Start the exec process and attach to its streams."""
        body = json.dumps({"Detach": False, "Tty": self._has_terminal}).encode()
        head = "Connection: Upgrade", "Upgrade: tcp", "Content-Type: application/json", f"Content-Length: {len(body)}"
        self._opened = await self._programs.engine.hijack("POST", f"/exec/{self._id}/start", head, body)
        if await self._opened.read_head() >= 300:
            raise ExecutorError(format_engine_refusal(await self._opened.read_to_end()))

    async def check_not_paused(self) -> None:
        """Raise `ExecutorError` if a pause kept the process from starting, although `start` succeeded."""
        refusal = ""
        with suppress(ExecutorError), trio.move_on_after(PAUSE_WAIT_S):  # if in doubt, deliver the output
            refusal = (await self._peek_late_refusal()).decode(errors="replace")
        if PAUSED_REFUSAL in refusal or RUNTIME_PAUSED_REFUSAL in refusal:
            raise ExecutorError(f"the container is paused; {PAUSED_REFUSAL}, and try again")

    async def _peek_late_refusal(self) -> bytes:
        """Return the engine's error message if the process fails to start, or empty bytes once it has started.

        The engine accepts the request before it starts the process, and sends a later refusal as the process's output.
        """
        connection, backoff = self._connection, Backoff(POLL_INTERVAL_MIN_S, POLL_INTERVAL_MAX_S)
        has_responded = False
        while not (exec_info := await self._programs.engine.ask("GET", f"/exec/{self._id}/json")).get("Pid"):
            if has_responded:
                is_refused = not exec_info["Running"] and exec_info["ExitCode"] in (None, NOT_STARTED_EXIT_CODE)
                return connection.early if is_refused else b""
            with trio.move_on_after(backoff.next_delay_s()):
                connection.early = await connection.receive()
                has_responded = True
        return b""

    def lend(self, offer: DescriptorOffer) -> bytes | None:
        descriptor = self._connection.fileno()
        if not self._has_terminal or descriptor is None or not offer(descriptor):
            return None
        self._is_read = trio.Event()
        return self._connection.early

    async def run(self, output: ExecOutputCallback) -> int:
        if self._is_read is not None:
            await self._is_read.wait()
        else:
            await copy_engine_output(self._connection.receive, output, has_terminal=self._has_terminal)
        backoff = Backoff(POLL_INTERVAL_MIN_S, POLL_INTERVAL_MAX_S)
        # The Engine API has no call that waits for the end of an exec process, so poll.
        while (exec_info := await self._programs.engine.ask("GET", f"/exec/{self._id}/json"))["Running"]:  # noqa: ASYNC110
            await trio.sleep(backoff.next_delay_s())
        self._code = NOT_STARTED_EXIT_CODE if exec_info["ExitCode"] is None else int(exec_info["ExitCode"])
        return self._code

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
        with suppress(ExecutorError):  # the process has just exited
            await self._programs.engine.ask("POST", f"/exec/{self._id}/resize?h={rows}&w={columns}")

    async def signal(self, name: str) -> None:
        number, leader = processes.parse_signal(name), await self._find_host_process()
        try:
            if leader is not None:
                processes.signal_group(leader, number)
        except PermissionError:
            await self._signal_inside_container(number)

    async def disconnect(self) -> None:
        """Close the connection and leave the process running."""
        if self._opened is not None:
            await trio.aclose_forcefully(self._opened.stream)

    async def aclose(self) -> None:
        await self.disconnect()
        if self._code is not None:
            return
        with suppress(ExecutorError), trio.move_on_after(RESPONSE_TIMEOUT_S):
            try:
                leader = await self._find_host_process()
                if leader is not None:
                    await terminate_session(leader)
            except PermissionError:
                for number in (signal.SIGHUP, signal.SIGKILL):
                    await self._signal_inside_container(number)
                    await trio.sleep(POLL_INTERVAL_MAX_S)

    async def _find_host_process(self) -> processes.ProcessId | None:
        """Return the ID of the exec process on this host, or None if it has exited.

        Raises `PermissionError` if the process is not visible, because the engine runs on another host or this daemon
        runs in a container.
        """
        exec_info = await self._programs.engine.ask("GET", f"/exec/{self._id}/json")
        if not exec_info["Running"]:
            return None
        seen = processes.stat(exec_info["Pid"]) if exec_info.get("Pid") else None
        # The engine's PID may belong to another namespace, so verify that the process is in the container's cgroup.
        if seen is None or exec_info["ContainerID"] not in processes.read_cgroup_paths(seen.id.pid):
            raise PermissionError
        return seen.id

    async def _signal_inside_container(self, signal_number: int) -> None:
        """Signal the exec process and its descendants by running `kill` as root inside the container."""
        kill = ExecSpec(("sh", "-c", KILL_SCRIPT, "sh", self._mark, str(int(signal_number))), user="0")
        with trio.move_on_after(KILL_TIMEOUT_S):
            killer = await self._programs.create(self._container, kill)
            try:
                await killer.start()
                await killer.run(_discard_output)
            finally:
                await killer.disconnect()


async def copy_engine_output(
    receive: Callable[[], Awaitable[bytes]], output: ExecOutputCallback, *, has_terminal: bool
) -> None:
    """Forward a process's output from an engine connection until it ends. Without a terminal, the engine sends frames."""
    buffer, frame_remaining, is_error = b"", 0, False
    while data := await receive():
        if has_terminal:
            await output(data, False)
            continue
        buffer += data
        while buffer:
            if not frame_remaining:
                if len(buffer) < FRAME_HEADER_BYTES:
                    break
                is_error = buffer[0] == STDERR_STREAM_TYPE
                frame_remaining = int.from_bytes(buffer[4:FRAME_HEADER_BYTES], "big")
                buffer = buffer[FRAME_HEADER_BYTES:]
                continue
            part, buffer = buffer[:frame_remaining], buffer[frame_remaining:]
            frame_remaining -= len(part)
            await output(part, is_error)


async def _discard_output(data: bytes, is_error: bool) -> None:
    """Discard the output of `kill`, which prints an error if the process has just exited."""
