"""Locates the directory with the configuration and certificates of a node's proxy. Nodes without routes import this
module too, so it is kept small.

The directory contains private keys, so it is always on a memory file system. Its name is derived from the path of the
state directory rather than from the node ID, so that a node that was reset still finds the proxy that occupies its
ports.
"""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from swarm.ports.storage.task_files import (
    ensure_trusted_directory,
    is_memory_backed,
    is_trusted_directory,
    list_task_file_roots,
)


def find_proxy_directory(state_dir: Path, runtime_dir: str) -> Path | None:
    """Return the directory of the node's proxy, or None if it has none. `runtime_dir` is XDG_RUNTIME_DIR, or empty."""
    for directory in _list_candidates(state_dir, runtime_dir):
        if is_trusted_directory(directory.parent) and is_trusted_directory(directory):
            return directory
    return None


def create_proxy_directory(state_dir: Path, runtime_dir: str) -> Path | None:
    """Create the directory of the node's proxy. Return None if no memory file system is usable."""
    for directory in _list_candidates(state_dir, runtime_dir):
        if is_memory_backed(directory.parent.parent):
            with suppress(OSError):
                ensure_trusted_directory(directory.parent)
                directory.mkdir(mode=0o700)
                return directory
    return None


def _list_candidates(state_dir: Path, runtime_dir: str) -> list[Path]:
    name = f"proxy-{hashlib.sha256(os.fsencode(state_dir.resolve())).hexdigest()[:16]}"
    *memory_roots, _disk_root = list_task_file_roots(state_dir, runtime_dir)
    return [root / name for root in memory_roots]
