"""Defines the marks with which a field declares what viewers and deployers see of it in a reply.

    class TaskStatus:
        exit_code: Shown[int | None] = None
        error: Redacted[str] = ""

A field without a mark is withheld. Decide whether a new field can contain a credential or the name of a secret. Any text
that quotes an error or describes a change can, so it is `Redacted`.

A mark is an `Annotated` alias, so it changes neither the field's type nor its encoding, and is not evaluated at import.
`actors/control/user_replies.py` applies the marks.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Annotated, TypeAlias, TypeVar, get_type_hints

T = TypeVar("T")


class Visibility(Enum):
    """What a non-admin user sees of a field.

    Mark a field with a type alias such as `Shown[str]`, or with `Annotated[str, Visibility.URL]`.
    """

    SHOWN = auto()
    """The value. Nested objects are filtered by their own marks."""
    WITHHELD = auto()
    """The field's default, or the empty value of its type."""
    REDACTED = auto()
    """The text or texts, without mount passwords and the names of other stacks' secrets."""
    MASKED = auto()
    """Only whether the text is set, or the keys of a mapping. This is the mark of transfer tokens, and of replicas'
    snapshots, which are named after them.
    """
    URL = auto()
    """The URL or URLs, without a login."""
    SECRET_NAME = auto()
    """The name of a secret, or a mapping to such names, if the user owns the secret."""
    REGISTRY_AUTH = auto()
    """A placeholder that stands for the stored registry credentials in an update."""
    OPTIONS = auto()
    """A driver's options, without another stack's credentials."""
    VOLUME_OPTIONS = auto()
    """As `OPTIONS`, and without the name of another stack's secret."""
    MOUNT_OPTIONS = auto()
    """As `OPTIONS`, for a list of `NAME=VALUE` entries."""
    FILE_REFERENCES = auto()
    """The references to configs and to the user's own secrets."""
    STEPS = auto()
    """The steps of a release, without the names of other stacks' secrets."""
    EVENTS = auto()
    """The events whose subjects the user may see."""


Shown: TypeAlias = Annotated[T, Visibility.SHOWN]
Withheld: TypeAlias = Annotated[T, Visibility.WITHHELD]
Redacted: TypeAlias = Annotated[T, Visibility.REDACTED]
Masked: TypeAlias = Annotated[T, Visibility.MASKED]


def read_marks(cls: type, kind: type[T]) -> dict[str, T]:
    """Return the marks of the given kind by field name. Raises `TypeError` if a field has more than one."""
    found = {}
    for name, hint in get_type_hints(cls, include_extras=True).items():
        marks = [mark for mark in getattr(hint, "__metadata__", ()) if isinstance(mark, kind)]
        if len(marks) > 1:
            raise TypeError(f"{cls.__name__}.{name} has more than one {kind.__name__}")
        if marks:
            found[name] = marks[0]
    return found
