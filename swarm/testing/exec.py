"""Simulates exec processes in tasks. A process echoes its input, and exits with code N when it reads `exit N`."""

from __future__ import annotations

from collections.abc import Callable

import trio
from attrs import define, field

from swarm.executors.base import Exit
from swarm.executors.exec import DescriptorOffer, ExecOutputCallback
from swarm.testing.tasks import SimulatedTask


@define(eq=False)
class SimulatedProgram:
    """A simulated `ExecProcess` that echoes its input. The `left` callback runs when it is closed."""

    left: Callable[[], None]
    _typed: list[bytes] = field(factory=list)
    _news: trio.Event = field(factory=trio.Event)

    async def run(self, output: ExecOutputCallback) -> int:
        while True:
            while self._typed:
                word, _, rest = self._typed.pop(0).partition(b" ")
                if word == b"exit":
                    return int(rest)
                await output(word + b" " * bool(rest) + rest, False)
            await self._news.wait()

    def lend(self, offer: DescriptorOffer) -> None:
        """Do nothing; a simulated client is never on the same host."""

    async def send(self, data: bytes) -> None:
        self._typed.append(data)
        self._wake_input_waiters()

    async def send_end(self) -> None:
        await self.send(b"exit 0")

    async def resize(self, rows: int, columns: int) -> None:
        await self.send(f"{rows}x{columns}".encode())

    async def signal(self, name: str) -> None:
        await self.send(name.encode())

    async def aclose(self) -> None:
        self.left()

    def _wake_input_waiters(self) -> None:
        self._news.set()
        self._news = trio.Event()


@define(eq=False)
class SimulatedStreams(SimulatedProgram):
    """The simulated `AttachedStreams` of a one-off task, which behaves like a `SimulatedProgram` until it exits."""

    task: SimulatedTask = field(kw_only=True)

    async def copy_output(self, output: ExecOutputCallback) -> None:
        async def echo_input() -> None:
            code = await self.run(output)
            if self.task.is_running:
                self.task.schedule_exit(trio.current_time(), Exit(code))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(echo_input)
            await self.task.wait_for_exit()
            nursery.cancel_scope.cancel()
