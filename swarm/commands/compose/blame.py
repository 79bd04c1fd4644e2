"""Finds the line that is to blame for a problem of a whole service. Pure.

The cluster's rules know specs, not files. The cause is the smallest part of the service without which the problem is
gone. So every rule leads to a line, and none has to know about Compose.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeAlias

from swarm.commands.compose.source.text import Text, Value
from swarm.commands.compose.values import Place

PARTS_MAX = 500
"""Of a longer list, no single entry is looked for: each costs a look at the whole service."""

Whole: TypeAlias = Callable[[Value], Value]
"""The service with another value in the place of one of its parts."""


def cause(place: Place, remains: Callable[[Value], bool], whole: Whole = lambda value: value) -> Place:
    """The place of the smallest part of `place` that causes a problem; `remains` says whether a service still has it.

    Of two parts that do not go together, the later one is to blame.
    """
    for part, rest, inner in reversed([*_parts(place)]):
        if not remains(whole(rest)):
            return cause(part, remains, lambda value, inner=inner: whole(inner(value)))  # type: ignore[misc]  # a default
    return place


def _parts(place: Place) -> Iterator[tuple[Place, Value, Whole]]:
    """Yield each part of a value, the value without it, and how to put another one in its place."""
    value = place.value
    if isinstance(value, list) and len(value) <= PARTS_MAX:
        for at, item in enumerate(place.items()):
            yield item, [*value[:at], *value[at + 1 :]], lambda new, at=at: [*value[:at], new, *value[at + 1 :]]  # type: ignore[misc]
    elif isinstance(value, dict) and len(value) <= PARTS_MAX:
        for key, item in zip(value, place.entries().values(), strict=True):
            yield item, _without(value, key), lambda new, key=key: {**value, key: new}  # type: ignore[misc]


def _without(value: dict[Text, Value], key: Text) -> Value:
    return {name: item for name, item in value.items() if name != key}
