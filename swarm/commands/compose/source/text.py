"""Defines the values of a Compose file: a tree of strings, each of which records its line.

The meaning of a value is determined by its key rather than by YAML's type rules, which differ between YAML versions.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import TypeAlias

from swarm.model.text import decode_text

TOTAL_CHARACTERS_MAX = 1 << 24
"""The maximum total length of all values, counting alias and variable expansions. A single config can have up to a
million characters.
"""
TOO_LARGE_MESSAGE = "the file is too large"


class MergeTag(StrEnum):
    """Specifies how a value is combined with the value at the same key in an earlier file."""

    NONE = ""
    """Merge the value into the earlier one."""
    OVERRIDE = "!override"
    """Replace the earlier value."""
    RESET = "!reset"
    """Remove the earlier value. The tagged value itself is ignored."""


class PathBase(StrEnum):
    """The local directory from which an absolute path was derived. The path may mean nothing on another machine."""

    NONE = ""
    PROJECT = "project"
    """The directory of a Compose file, or `$PWD`."""
    HOME = "home"


class SourceText(str):
    """A scalar or key exactly as written, with its location in the file."""

    place: str
    """The file and line, such as `compose.yaml:12`."""
    is_plain: bool
    """True if the text was written without quotes."""
    tag: MergeTag = MergeTag.NONE
    """The merge tag of the corresponding value, if this text is a key."""
    base: PathBase = PathBase.NONE
    """The local directory with which the text begins because of a variable or a resolved path."""

    def __new__(cls, text: str, place: str = "", is_plain: bool = True) -> SourceText:
        """Create the text with its location in the file."""
        self = super().__new__(cls, text)
        self.place, self.is_plain = place, is_plain
        return self

    def replace_text(self, text: str) -> SourceText:
        """Return `text` with this text's location, quoting and base."""
        return mark_base(SourceText(text, self.place, self.is_plain), self.base)


def get_base(text: object) -> PathBase:
    return text.base if isinstance(text, SourceText) else PathBase.NONE


def mark_base(text: SourceText, base: PathBase) -> SourceText:
    """Set the base of a newly created text, and return the text."""
    if base:
        text.base = base
    return text


Value: TypeAlias = "SourceText | list[Value] | dict[SourceText, Value] | None"


class ComposeError(Exception):
    """Raised when a Compose file cannot be used. `problems` lists all errors, and `warnings` lists possible causes."""

    def __init__(self, problems: list[str], warnings: Iterable[str] = ()) -> None:
        super().__init__("\n".join(problems))
        self.warnings = tuple(warnings)
        self.problems = [shorten_message(problem) for problem in sorted(problems, key=_parse_location)]
        """The error messages, sorted by line."""


def decode_compose_file(data: bytes) -> str:
    """Decode a Compose file: as UTF-16 if it starts with that byte order mark, as PowerShell writes it, else as UTF-8."""
    return decode_text(data)


def _parse_location(problem: str) -> tuple[str, int]:
    match = re.match(r"(.*?):(\d+): ", problem)
    return (match[1], int(match[2])) if match else ("", 0)


def shorten_message(text: str) -> str:
    """Shorten a long error message by removing its middle. The middle holds the user's input, so the explanation at
    both ends is preserved.
    """
    return text if len(text) <= 500 else f"{text[:200]}...{text[-250:]}"


def find_location(value: Value) -> str:
    """Return the location of the first string in `value`, or an empty string if it contains none."""
    return next((text.place for text in _iter_texts(value)), "")


def _iter_texts(value: Value) -> Iterator[SourceText]:
    if isinstance(value, SourceText):
        yield value
    for item in value if isinstance(value, list | dict) else ():
        yield from _iter_texts(item)
