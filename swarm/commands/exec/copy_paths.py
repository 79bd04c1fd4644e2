"""Interprets the paths of `swarm cp` as `docker cp` does. Pure, and the same for both directions.

A path's ending matters. A trailing `/` requires a directory, and so follows a symbolic link. A trailing `/.` does the
same, and in a source it refers to the directory's contents instead of the directory itself.
"""

from __future__ import annotations

from enum import Enum, auto
from posixpath import basename, dirname, normpath

from swarm.classes import frozen

CONTENTS = "."
"""The name of a source whose entries are copied directly into the target directory."""


class CopyError(Exception):
    """A copy that cannot be done. The text is for the user."""


class TargetKind(Enum):
    """The state of a copy's target before the copy."""

    MISSING = auto()
    DIRECTORY = auto()
    FILE = auto()
    """Anything other than a directory."""


@frozen
class CopySource:
    """The file or directory to copy."""

    label: str
    """The text that identifies the source in an error message."""
    name: str
    """The name that the source gets in an existing directory, or `CONTENTS`."""
    is_directory: bool


@frozen
class CopyTarget:
    """The target of a copy."""

    path: str
    """The path as the user wrote it."""
    resolved_path: str
    """The path without its ending, after following a final symbolic link."""
    kind: TargetKind
    location: str = ""
    """The words that follow a path in an error message, such as ` in web`. Empty for a local target."""


@frozen
class Destination:
    """The directory in which an archive is unpacked, and the name that its root gets there."""

    directory: str
    name: str


def refers_to_contents(path: str) -> bool:
    """Return True if the last component of a path is `.`."""
    return basename(path.rstrip("/")) == "."


def requires_directory(path: str) -> bool:
    """Return True if a path ends in `/` or `/.`."""
    return path.endswith("/") or refers_to_contents(path)


def strip_ending(path: str) -> str:
    """Remove every trailing `/` and `/.`, so that the path names a final symbolic link itself."""
    parts = path.split("/")
    while len(parts) > 1 and parts[-1] in ("", "."):
        parts.pop()
    return "/".join(parts) or "/"


def derive_source_name(path: str) -> str:
    """Return the name that a source gets in an existing directory, or `CONTENTS` if its path does not give one.

    The name comes from the user's path, never from the archive, so a task cannot choose which file is overwritten.
    """
    name = basename(normpath(path))
    return CONTENTS if refers_to_contents(path) or name in ("", "..") else name


def choose_destination(source: CopySource, target: CopyTarget) -> Destination:
    """Return where to unpack the source. The caller must check that the directory exists. Raises `CopyError`."""
    # A copy into an existing directory keeps its name.
    if target.kind is TargetKind.DIRECTORY:
        return Destination(target.resolved_path, source.name)
    if target.kind is TargetKind.FILE and source.is_directory:
        raise CopyError(f"{target.path}{target.location} is a file, but {source.label} is a directory")
    # `new/` may be created by copying a directory, but `new/.` must already exist.
    if refers_to_contents(target.path) or (requires_directory(target.path) and not source.is_directory):
        raise CopyError(f"there is no directory {target.path}{target.location}")
    # Otherwise the target is the name of the copy.
    return Destination(dirname(target.resolved_path) or ".", basename(target.resolved_path))
