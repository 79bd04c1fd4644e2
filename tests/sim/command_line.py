"""Runs the real, blocking command line against a simulated daemon, in virtual time.

The blocking code has its own thread, but that thread and the simulation never run at the same time: each waits for the
other, as coroutines do. So a seed still determines everything.
"""

from __future__ import annotations

import io
import math
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue
from threading import Thread
from types import SimpleNamespace
from typing import Any, TypeVar
from unittest.mock import patch

import trio

from swarm import cli
from swarm.ports import clock
from swarm.ports.network.net import DialError, Transport, TransportClosed
from swarm.testing.faults import pick_manager
from swarm.testing.sim.net import DaemonIncarnation
from swarm.testing.world import World
from swarm.wire import client
from swarm.wire.mux.frames import LENGTH_PREFIX_BYTES, add_length_prefix

T = TypeVar("T")


class SimulationEnded(BaseException):
    """Unwinds the blocking code when the scenario is canceled."""


class CommandLine:
    """An operator's shell on a manager. All methods except `host` are for the code that `host` runs."""

    def __init__(self, world: World) -> None:
        self.world = world
        """The cluster that the next command goes to."""
        self._life = DaemonIncarnation("operator")
        self._calls: SimpleQueue[tuple[Callable[[], Awaitable[Any]], Future[Any]] | None] = SimpleQueue()
        self._has_ended = False

    async def host(self, function: Callable[[], None]) -> None:
        """Run blocking code, and serve its calls until it returns."""
        outcome: Future[None] = Future()

        def run() -> None:
            try:
                outcome.set_result(function())
            except BaseException as error:
                outcome.set_exception(error)
            self._calls.put(None)

        thread = Thread(target=run, daemon=True)
        thread.start()
        while call := self._calls.get():
            work, reply = call
            try:
                reply.set_result(await work())
            except Exception as error:
                reply.set_exception(error)
            except BaseException:
                self._has_ended = True
                reply.set_exception(SimulationEnded())
                thread.join()
                raise
        outcome.result()

    def call(self, work: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Run an async function in the simulation, and return its result."""
        if self._has_ended:
            raise SimulationEnded
        reply: Future[T] = Future()
        self._calls.put((partial(work, *arguments), reply))
        return reply.result()

    def evaluate(self, function: Callable[[], T]) -> T:
        """Run a function that needs the simulation's clock, and return its result."""

        async def run() -> T:
            return function()

        return self.call(run)

    def run(self, arguments: Sequence[str], stdin: str = "") -> tuple[int, str]:
        """Run `swarm ARGUMENTS` as a script would. Return its exit code and all of its output."""
        written, code = io.BytesIO(), 0
        output = io.TextIOWrapper(written, encoding="utf-8", write_through=True)
        with self._replace_ports(io.TextIOWrapper(io.BytesIO(stdin.encode()), encoding="utf-8"), output):
            try:
                cli.app([*arguments, "--socket=/simulated.sock"], prog_name="swarm")
            except SystemExit as end:
                code = int(end.code or 0)
        return code, written.getvalue().decode()

    @contextmanager
    def _replace_ports(self, stdin: io.TextIOWrapper, output: io.TextIOWrapper) -> Iterator[None]:
        time = SimpleNamespace(
            monotonic=partial(self.evaluate, trio.current_time),
            time=partial(self.evaluate, next(iter(self.world.nodes.values())).machine.clock.now),
            sleep=partial(self.call, trio.sleep),
        )
        # The client names its connection after its process ID and its address in memory.
        identity = {"os": SimpleNamespace(getpid=lambda: 1), "id": lambda _: self.world.entropy.new()}
        with (
            patch.multiple(sys, stdin=stdin, stdout=output, stderr=output),
            patch.multiple(client, create=True, _connect_socket=partial(self.call, self._connect), **identity),
            patch.object(clock, "time", time),
        ):
            yield

    async def _connect(self, path: str) -> _Socket:
        socket_path = self.world.nodes[pick_manager(self.world)].machine.socket
        try:
            return _Socket(self, await self.world.network.dial_local(self._life, socket_path))
        except DialError as error:
            raise client.NoDaemon(path, str(error)) from None


class _Socket:
    """The methods of a socket that `LocalClient` uses, on a simulated connection."""

    def __init__(self, shell: CommandLine, transport: Transport) -> None:
        self._transport = transport
        self._timeout_s = math.inf
        self.sendall = partial(shell.call, self._send)
        self.recv = partial(shell.call, self._receive)
        self.close = partial(shell.call, transport.aclose)

    def settimeout(self, seconds: float | None) -> None:
        self._timeout_s = math.inf if seconds is None else seconds

    async def _send(self, data: bytes) -> None:
        try:
            await self._transport.send(data[LENGTH_PREFIX_BYTES:])
        except TransportClosed:
            raise BrokenPipeError from None

    async def _receive(self, size_bytes: int) -> bytes:
        with trio.move_on_after(self._timeout_s):
            try:
                message = await self._transport.receive()
            except TransportClosed:
                return b""
            return add_length_prefix(message)
        raise TimeoutError
