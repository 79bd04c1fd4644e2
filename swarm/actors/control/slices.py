"""Runs long computations in an actor in slices, so that other tasks on the event loop can run in between."""

from __future__ import annotations

from typing import TypeVar

import trio

from swarm.plan.slices import Slices

T = TypeVar("T")


async def run_in_slices(computation: Slices[T]) -> T:
    """Run a generator to completion, yielding to the event loop after each slice, and return its result."""
    while True:
        try:
            next(computation)
        except StopIteration as end:
            result: T = end.value
            return result
        await trio.lowlevel.checkpoint()
