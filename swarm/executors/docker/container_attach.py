"""Attaches to the standard streams of a container that has not started yet, as `docker run` does."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from urllib.parse import quote

import trio
from attrs import define

from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.calls import HijackedEngineConnection, RawEngineClient, format_engine_refusal
from swarm.executors.docker.container_exec import DETACH_KEYS, copy_engine_output
from swarm.executors.exec import ExecOutputCallback
from swarm.model.one_off import OneOffSpec
from swarm.ports.system import processes

READ_AHEAD_CHUNKS_MAX = 256
"""The maximum number of chunks, of up to 64 KiB each, that are buffered for a slow client. The engine and the socket
hold less than 2 MiB when a container exits.
"""


async def attach_container(engine: RawEngineClient, container: str, spec: OneOffSpec) -> ContainerStreams:
    """Attach to a container. The engine has registered the streams once it responds, so no output is missed."""
    target = f"/containers/{container}/attach?stream=1&stdout=1&stderr=1&stdin={int(spec.has_input)}"
    target += f"&detachKeys={quote(DETACH_KEYS)}"
    connection = await engine.hijack("POST", target, ("Connection: Upgrade", "Upgrade: tcp", "Content-Length: 0"))
    async with AsyncExitStack() as cleanup:
        cleanup.push_async_callback(trio.aclose_forcefully, connection.stream)
        if await connection.read_head() >= 300:
            raise ExecutorError(format_engine_refusal(await connection.receive()))
        cleanup.pop_all()
    return ContainerStreams(engine, container, connection, spec.has_terminal)


@define(eq=False)
class ContainerStreams:
    """The standard streams of a container. Implements `AttachedStreams`."""

    _engine: RawEngineClient
    _container: str
    _connection: HijackedEngineConnection
    _has_terminal: bool

    async def copy_output(self, output: ExecOutputCallback) -> None:
        """Forward the output at the client's pace while the container runs, and read ahead once it has exited.

        Two seconds after a container's exit, the engine discards the output that it has not been able to pass on. A
        client that pauses at that moment would lose the end of its dump, and still get exit code 0.
        """
        credit = trio.Semaphore(1)
        sender, receiver = trio.open_memory_channel[bytes](READ_AHEAD_CHUNKS_MAX)

        async def read_output() -> None:
            while True:
                await credit.acquire()
                await sender.send(await self._connection.receive())

        async def read_ahead_after_exit() -> None:
            if (process := await self._find_host_process()) is not None:
                await processes.wait_for_exit(process)
            for _ in range(READ_AHEAD_CHUNKS_MAX):
                credit.release()

        async def receive() -> bytes:
            data = await receiver.receive()
            credit.release()
            return data

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read_output)
            nursery.start_soon(read_ahead_after_exit)
            await copy_engine_output(receive, output, has_terminal=self._has_terminal)
            nursery.cancel_scope.cancel()

    async def _find_host_process(self) -> processes.ProcessId | None:
        """Return the container's first process, or None if it has exited or is not visible on this host."""
        try:
            container_info = await self._engine.ask("GET", f"/containers/{self._container}/json")
        except ExecutorError:
            return None
        seen = processes.stat(container_info["State"]["Pid"]) if container_info["State"].get("Pid") else None
        # The engine's PID may belong to another namespace, so verify that the process is in the container's cgroup.
        is_visible = seen is not None and container_info["Id"] in processes.read_cgroup_paths(seen.id.pid)
        return seen.id if seen is not None and is_visible else None

    async def send(self, data: bytes) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # the container has exited
            await self._connection.stream.send_all(data)

    async def send_end(self) -> None:
        if self._has_terminal:  # the engine would detach the output as well; on a terminal, Ctrl-D ends the input
            return
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await self._connection.stream.send_eof()

    async def resize(self, rows: int, columns: int) -> None:
        with suppress(ExecutorError):  # the container has exited
            await self._engine.ask("POST", f"/containers/{self._container}/resize?h={rows}&w={columns}")

    async def signal(self, name: str) -> None:
        number = int(processes.parse_signal(name))
        with suppress(ExecutorError):
            await self._engine.ask("POST", f"/containers/{self._container}/kill?signal={number}")

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._connection.stream)
