"""Checks that the classes, functions and methods of the test kit and the executors accept the same calls as in release
74876c1b, and that some other functions accept the same calls as in release 0.3.0.

`released_calls.txt` has one line per module. A parameter with `=` has a default. Two constructors that only their own
executor calls are listed without parameters.
"""

from __future__ import annotations

import inspect
from enum import EnumType
from importlib import import_module
from operator import attrgetter
from pathlib import Path

LISTED = (Path(__file__).parents[1] / "testdata" / "released_calls.txt").read_text().splitlines()
GATHERING = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


def is_signature_compatible(function, released):
    """Return True if all new parameters have defaults and no released parameter has changed its position."""
    now = inspect.signature(function).parameters.values()
    if {one.kind for one in now} >= set(GATHERING):
        return True
    names = [name.rstrip("=") for name in released]
    needed = {one.name for one in now if one.default is one.empty and one.kind not in GATHERING}
    in_order = [one.name for one in now if one.name in names or one.kind is not one.KEYWORD_ONLY]
    return in_order[: len(names)] == names and needed <= set(released)


def test_released_signatures_are_still_compatible():
    broken = []
    for line in LISTED:
        module, _, entries = line.partition(": ")
        for entry in entries.split():
            name, is_callable, parameters = entry.removesuffix(")").partition("(")
            found = attrgetter(name)(import_module(module))
            if isinstance(found, EnumType):  # Python defines how an enumeration is called
                continue
            if is_callable and not is_signature_compatible(found, [one for one in parameters.split(",") if one]):
                broken.append(f"{module}.{entry}")
    assert broken == []


def test_incompatible_signature_is_detected():
    assert is_signature_compatible(lambda a, b=1, c=2, *, d=3: None, ["a", "b="])
    assert not is_signature_compatible(lambda a, c=2, b=1: None, ["a", "b="])
    assert not is_signature_compatible(lambda a, b: None, ["a", "b="])
    assert not is_signature_compatible(lambda a, b: None, ["a"])
    assert not is_signature_compatible(lambda a: None, ["a", "b="])
