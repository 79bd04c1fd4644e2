"""Gives a secret a temporary path, for libraries that read only from files."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from swarm.ports.system.syscalls import create_memfd, has_memfd

_DESCRIPTORS_PATH = "/proc/self/fd"


@contextmanager
def open_secret_path(secret: bytes) -> Iterator[str]:
    """Yield a path from which this process can read `secret` until the block ends.

    On Linux, and so on every node, the file exists only in memory. Elsewhere it is a temporary file with mode 0600.
    """
    is_in_memory = has_memfd() and os.path.isdir(_DESCRIPTORS_PATH)
    with open(create_memfd("secret"), "wb") if is_in_memory else tempfile.NamedTemporaryFile(prefix="swarm-") as file:
        file.write(secret)
        file.flush()
        yield f"{_DESCRIPTORS_PATH}/{file.fileno()}" if is_in_memory else file.name
