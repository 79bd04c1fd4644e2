"""Measures the overhead of the actor kernel over bare Trio channels, in tells and asks per second on one node.

`python -m benchmarks.kernel`: each round measures both the baseline and the kernel. It prints the median and the worst
(p99) round, and the ratio of the medians. Nothing is random.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Awaitable, Callable

import trio
from attrs import frozen

from benchmarks._scale import scaled
from swarm.runtime import Actor, Message, Request, Turn, handles, open_scope

TELLS = scaled(50_000, 1_000)
ASKS = scaled(10_000, 500)
ROUNDS = scaled(15, 1)
CAPACITY = 1024


@frozen
class Add(Message):
    """A message that adds a value to the total."""

    value: int


@frozen
class Total(Request[int]):
    """A request that adds a value and returns the new total."""

    value: int


class Adder(Actor):
    """An actor that keeps a running total."""

    mailbox_capacity = CAPACITY

    def __init__(self) -> None:
        self.total = 0
        self.count = 0

    @handles(Add)
    def add(self, message: Add, turn: Turn[None]) -> None:
        """Add the value to the total."""
        self.total += message.value
        self.count += 1

    @handles(Total)
    def answer(self, request: Total, turn: Turn[int]) -> int:
        """Add the value and return the new total."""
        self.total += request.value
        return self.total


async def run_bare_tells() -> None:
    """Run the baseline for tells: one memory channel."""
    send, receive = trio.open_memory_channel[Add](CAPACITY)
    total = 0

    async def reader() -> None:
        nonlocal total
        async for message in receive:
            total += message.value

    async with trio.open_nursery() as nursery:
        nursery.start_soon(reader)
        async with send:
            for number in range(TELLS):
                await send.send(Add(number))


async def run_tells() -> None:
    """Send tells, then wait for them with one final ask, which works because the mailbox is FIFO."""
    async with open_scope("bench") as scope:
        ref = await scope.start("adder", Adder)
        for number in range(TELLS):
            await ref.tell(Add(number))
        await ref.ask(Total(0), timeout_s=60.0)


async def run_bare_asks() -> None:
    """Run the baseline for asks: one request channel and one reply channel."""
    send, requests = trio.open_memory_channel[Total](1)
    answer, answers = trio.open_memory_channel[int](1)

    async def server() -> None:
        total = 0
        async for request in requests:
            total += request.value
            await answer.send(total)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(server)
        async with send:
            for number in range(ASKS):
                await send.send(Total(number))
                await answers.receive()


async def run_asks() -> None:
    """Send asks sequentially."""
    async with open_scope("bench") as scope:
        ref = await scope.start("adder", Adder)
        for number in range(ASKS):
            await ref.ask(Total(number), timeout_s=60.0)


async def measure_rate(function: Callable[[], Awaitable[None]], count: int) -> float:
    """Run one round and return its rate in messages per second."""
    gc.collect()
    began = time.perf_counter()
    await function()
    return count / (time.perf_counter() - began)


async def compare(
    what: str, bare: Callable[[], Awaitable[None]], ours: Callable[[], Awaitable[None]], count: int
) -> None:
    """Print both rates and the ratio."""
    await bare()
    await ours()
    rates: dict[str, list[float]] = {"bare": [], "ours": []}
    for _ in range(ROUNDS):
        rates["bare"].append(await measure_rate(bare, count))
        rates["ours"].append(await measure_rate(ours, count))
    medians = {}
    for name, values in rates.items():
        values.sort()
        medians[name] = values[len(values) // 2]
        worst = values[max(0, round(len(values) * 0.01) - 1)]
        print(f"{what:6} {name:5} median {medians[name]:>10,.0f}/s  p99 {worst:>10,.0f}/s")
    print(f"{what:6} ratio {medians['ours'] / medians['bare']:.2f}")


async def main() -> None:
    """Run all comparisons."""
    await compare("tells", run_bare_tells, run_tells, TELLS)
    await compare("asks", run_bare_asks, run_asks, ASKS)


if __name__ == "__main__":
    trio.run(main)
