"""Splits work that is too long for one turn into slices, using a generator that yields every few milliseconds."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeAlias, TypeVar

T = TypeVar("T")
Slices: TypeAlias = Generator[None, None, T]
"""A generator that does one slice of work per `next` call and returns its result through `StopIteration`."""
ITEMS_PER_SLICE = 500
"""The number of objects to copy, or slots to compare, before yielding to the event loop. That much work takes a few
milliseconds.
"""


def run_to_completion(work: Slices[T]) -> T:
    """Run all slices of `work` without pausing, and return its result."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result
