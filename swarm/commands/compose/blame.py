"""Finds the line of a Compose file that causes a service to fail validation, or that a blocker refers to.

The cluster validates specs, not files. The cause is taken to be the smallest part of the service whose removal makes
the error go away. That maps every validation rule to a line, without any rule having to know about Compose.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import TypeAlias

from swarm.commands.compose.scope import qualify_name
from swarm.commands.compose.source.text import SourceText, Value
from swarm.commands.compose.values import ComposeDiagnostics, ComposeValue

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


class ServiceLocator:
    """Finds the settings of a stack's services in its files. `load_tree` returns the merged files when they are needed."""

    def __init__(self, stack: str, load_tree: Callable[[], Value]) -> None:
        self._stack, self._load_tree = stack, load_tree

    @cached_property
    def _services(self) -> Mapping[str, ComposeValue]:
        services = ComposeValue(self._load_tree(), "", "", ComposeDiagnostics()).entries().get("services")
        return {qualify_name(self._stack, key): it for key, it in (services.entries() if services else {}).items()}

    def locate(self, service: str, key: str, entry: str) -> ComposeValue | None:
        """Return the first item under a dotted key that contains the text `entry`, or else the nearest value above it.
        Return None if the files have no such service.
        """
        element = self._services.get(service)
        for name in key.split("."):
            if element is None or name not in (children := element.entries()):
                return element
            element = children[name]
        items = element.items() if element is not None and entry and isinstance(element.value, list) else []
        # An item that has `entry` as a whole part wins, so that `/data` does not select the mount at `/data/logs`.
        exact = (item for item in items if any(entry in text.split(":") for text in _list_texts(item.value)))
        inexact = (item for item in items if any(entry in text for text in _list_texts(item.value)))
        return next(exact, None) or next(inexact, element)


def _list_texts(value: Value) -> list[str]:
    return [str(it) for it in (value.values() if isinstance(value, dict) else [value]) if isinstance(it, str)]
