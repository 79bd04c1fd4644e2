"""Finds the line of a Compose file that causes a service to fail validation.

The cluster validates specs, not files. The cause is taken to be the smallest part of the service whose removal makes
the error go away. That maps every validation rule to a line, without any rule having to know about Compose.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeAlias

from swarm.commands.compose.source.text import SourceText, Value
from swarm.commands.compose.values import ComposeValue

SEARCHED_ENTRIES_MAX = 500
"""The maximum size of a list or mapping that is searched entry by entry. Each entry costs a validation of the whole
service.
"""

PartReplacer: TypeAlias = Callable[[Value], Value]
"""A function that takes a replacement for one part of a service definition, and returns the definition with that part
replaced.
"""


def find_error_cause(
    element: ComposeValue, still_fails: Callable[[Value], bool], substitute: PartReplacer = lambda value: value
) -> ComposeValue:
    """Return the smallest part of `element` that causes a validation error. `still_fails` reports whether a modified
    service definition still has that error.

    If two parts conflict with each other, the later part is returned.
    """
    for part, rest, inner in reversed([*_iter_parts(element)]):
        if not still_fails(substitute(rest)):
            return find_error_cause(part, still_fails, lambda value, inner=inner: substitute(inner(value)))  # type: ignore[misc]  # a default
    return element


def _iter_parts(element: ComposeValue) -> Iterator[tuple[ComposeValue, Value, PartReplacer]]:
    """Yield each part of a value, together with the value without that part and a function that replaces the part."""
    value = element.value
    if isinstance(value, list) and len(value) <= SEARCHED_ENTRIES_MAX:
        for index, item in enumerate(element.items()):
            yield (
                item,
                [*value[:index], *value[index + 1 :]],
                lambda new, index=index: [*value[:index], new, *value[index + 1 :]],  # type: ignore[misc]
            )
    elif isinstance(value, dict) and len(value) <= SEARCHED_ENTRIES_MAX:
        for key, item in zip(value, element.entries().values(), strict=True):
            yield item, _omit_key(value, key), lambda new, key=key: {**value, key: new}  # type: ignore[misc]


def _omit_key(value: dict[SourceText, Value], key: SourceText) -> Value:
    return {name: item for name, item in value.items() if name != key}
