"""Attaches to the standard streams of a container that has not started yet, as `docker run` does."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress

import trio
from attrs import define

from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.calls import HijackedEngineConnection, RawEngineClient, format_engine_refusal
from swarm.executors.docker.container_exec import copy_engine_output
from swarm.executors.exec import ExecOutputCallback
from swarm.model.one_off import OneOffSpec
from swarm.ports.system import processes


async def attach_container(engine: RawEngineClient, container: str, spec: OneOffSpec) -> ContainerStreams:
    """Attach to a container. The engine has registered the streams once it responds, so no output is missed."""
    target = f"/containers/{container}/attach?stream=1&stdout=1&stderr=1&stdin={int(spec.has_input)}"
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
        await copy_engine_output(self._connection.receive, output, has_terminal=self._has_terminal)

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
