"""Races two async functions and returns the outcome of the first to finish."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import outcome
import trio

A = TypeVar("A")
B = TypeVar("B")


async def race(one: Callable[[], Awaitable[A]], other: Callable[[], Awaitable[B]]) -> A | B:
    """Run both functions concurrently, return or raise the outcome of the first to finish, and cancel the other.
    Exceptions are not wrapped in a group.
    """
    ended: list[outcome.Value[A | B] | outcome.Error] = []

    async def run(function: Callable[[], Awaitable[A | B]], scope: trio.CancelScope) -> None:
        try:
            ended.append(outcome.Value(await function()))
        except Exception as error:  # re-raised below, since the nursery would wrap it in a group
            ended.append(outcome.Error(error))
        scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, one, nursery.cancel_scope)
        nursery.start_soon(run, other, nursery.cancel_scope)
    return ended[0].unwrap()
