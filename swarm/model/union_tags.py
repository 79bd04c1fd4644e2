"""Declares explicit tags for the members of unions that are stored or sent.

An encoded member of a union starts with its tag (`codec/plain.py`). The tag is declared on the class instead of being
derived from its name, so that renaming a class cannot change a format. A released tag never changes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

C = TypeVar("C", bound=type)

_UNION_TAGS: dict[type, int | str] = {}


def union_tag(tag: int | str) -> Callable[[C], C]:
    """Declare the tag of the decorated class. Apply it above `@frozen`, which replaces the class."""

    def declare(cls: C) -> C:
        _UNION_TAGS[cls] = tag
        return cls

    return declare


def get_union_tag(cls: type) -> int | str:
    """Return the tag of a class. Raises `TypeError` if it has none."""
    if cls not in _UNION_TAGS:
        raise TypeError(f"{cls.__name__} is a member of an encoded union and needs a @union_tag")
    return _UNION_TAGS[cls]
