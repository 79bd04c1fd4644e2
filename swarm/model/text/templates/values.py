"""Represents the Go values that a template can compute.

A Go string is `bytes`, because `len`, `slice` and `index` count bytes and a secret need not be valid UTF-8. Go's `nil`
is `None`. Callers pass nested mappings of `str`, which are converted when a template reads them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.model.text.quote import truncate_input
from swarm.model.text.templates.errors import Problem

TemplateValue: TypeAlias = "str | bool | Mapping[str, TemplateValue]"

USER_KEYED_MAPS = {
    ".Service.Labels": "the service has no label",
    ".Task.Secrets": "the task has no secret",
    ".Task.Configs": "the task has no config",
}
"""The mappings that are Go maps, each with the error message for a missing key. Every other mapping is a Go struct."""
FILE_PATH_MAPS = (".Task.Secrets", ".Task.Configs")
"""The maps that we add to SwarmKit's context."""
LISTED_NAMES_MAX = 20
"""The maximum number of valid names that an error message lists for an unknown name."""


class Byte(int):
    """Go's `uint8`, which results from indexing a string."""


@frozen(eq=False)
class Composite:
    """A Go struct or map. `path` is its position in the context, such as `.Service.Labels`, and is empty for the root."""

    path: str
    entries: Mapping[str, TemplateValue] = field(repr=False)

    @property
    def is_map(self) -> bool:
        return self.path in USER_KEYED_MAPS

    def __bool__(self) -> bool:
        return not self.is_map or bool(self.entries)

    def read_entry(self, name: str) -> Value:
        """Return the value of a field or key that exists."""
        entry = self.entries[name]
        if isinstance(entry, str):
            return encode_text(entry)
        return entry if isinstance(entry, bool) else Composite(f"{self.path}.{name}", entry)


Value: TypeAlias = bytes | bool | int | float | Composite | None
"""Python's truth value of each of these types matches Go's."""


def encode_text(text: str) -> bytes:
    """Convert text to a Go string. This is the inverse of `decode_text`."""
    return text.encode(errors="surrogateescape")


def decode_text(data: bytes) -> str:
    """Convert a Go string to text. As in Go, each byte that is not valid UTF-8 becomes one character."""
    return data.decode(errors="surrogateescape")


def describe_type(value: Value) -> str:
    """Return the name of the value's type for error messages, such as `a string`."""
    match value:
        case None:
            return "nil"
        case bytes():
            return "a string"
        case bool():
            return "a boolean"
        case int():
            return "an integer"
        case float():
            return "a floating-point number"
        case Composite():
            return "a map" if value.is_map else "a struct"


def require_string(value: Value, usage: str) -> bytes:
    """Return the value if it is a string. Otherwise raise a `Problem` that explains the correct `usage`."""
    if not isinstance(value, bytes):
        raise Problem(f"expected a string, not {describe_type(value)}: {usage}")
    return value


def format_available_names(names: Iterable[str]) -> str:
    """Return some of the names as a list for an error message."""
    # Truncate before sorting: a spec can have thousands of labels, and cause this error once per argument.
    return ", ".join(sorted(map(truncate_input, islice(names, LISTED_NAMES_MAX)))) or "none"
