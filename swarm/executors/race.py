"""Waits for two things at once, of which one is enough."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import outcome
import trio

A = TypeVar("A")
B = TypeVar("B")


async def first_of(one: Callable[[], Awaitable[A]], other: Callable[[], Awaitable[B]]) -> A | B:
    """What the first of the two returns or raises, as if it had been alone. The other one is cancelled."""
    ended: list[outcome.Value[A | B] | outcome.Error] = []

    async def run(function: Callable[[], Awaitable[A | B]], scope: trio.CancelScope) -> None:
        try:
            ended.append(outcome.Value(await function()))
        except Exception as error:  # raised again below, since the nursery would wrap it
            ended.append(outcome.Error(error))
        scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, one, nursery.cancel_scope)
        nursery.start_soon(run, other, nursery.cancel_scope)
    return ended[0].unwrap()
