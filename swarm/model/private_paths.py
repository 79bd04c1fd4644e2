"""Defines how a stack remembers which of its shipped files have ever been private. Pure.

Every user can read a config, and Git does not record mode 600. The modes of one checkout therefore cannot make a file
public again. The stack keeps a digest of each private file's or directory's path in the project, so that it does not
matter through which mount the file is shipped. Digests have a fixed size, and do not show the names to viewers.

The set only grows, whatever becomes of the release, and it outlives the stack. In case of doubt, a file counts as
private, which changes nothing in the container.
"""

from __future__ import annotations

import hashlib
import stat
from collections.abc import Container, Iterable

DIGEST_LENGTH = 12
PRIVATE_PATHS_MAX = 5_000
"""The maximum number of digests of one stack. Beyond it, all of the stack's files count as private."""
ALL_PATHS = "*"


def is_world_readable(mode: int) -> bool:
    """Return whether everybody may read a file, or list and enter a directory, with this `st_mode`."""
    bits = stat.S_IROTH | (stat.S_IXOTH if stat.S_ISDIR(mode) else 0)
    return mode & bits == bits


def digest_path(key: str, subpath: bytes = b"") -> str:
    """Return the digest of a project path, or of an entry below it."""
    return _digest(_join_path(key, subpath))


def digest_record_marker(key: str) -> str:
    """Return the marker digest that a stack stores once it has recorded the private entries of a project path.

    The marker is missing if only an older version, which kept no such record, has shipped the path in a secret.
    """
    return _digest(_join_path(key, b"") + b"\0")


def was_private(digests: Container[str], key: str, subpath: bytes = b"") -> bool:
    """Return whether `digests` marks `subpath` of the project path `key`, or a parent directory, as private."""
    path = _join_path(key, subpath)
    while path and _digest(path) not in digests:
        path = path.rpartition(b"/")[0]
    return bool(path) or ALL_PATHS in digests


def merge_digests(stored: Iterable[str], added: Iterable[str]) -> tuple[str, ...]:
    """Return the sorted union of two sets of digests, within the limits."""
    digests = {*stored, *(digest[:DIGEST_LENGTH] for digest in added)}
    return (ALL_PATHS,) if ALL_PATHS in digests or len(digests) > PRIVATE_PATHS_MAX else tuple(sorted(digests))


def _join_path(key: str, subpath: bytes) -> bytes:
    return key.encode(errors="surrogatepass") + (b"/" + subpath if subpath else b"")


def _digest(path: bytes) -> str:
    return hashlib.sha256(path).hexdigest()[:DIGEST_LENGTH]
