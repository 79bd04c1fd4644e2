"""Counts the entries and bytes of directory trees, to verify that restic has saved or restored all of them."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from pathlib import Path

import trio
from attrs import define, field

from swarm.ports import threads
from swarm.ports.backups.restic import (
    ResticError,
    ResticErrorKind,
)
from swarm.ports.volumes.restore_size import RestoreSizeCounter


@define
class TreeCount:
    """The entries of directory trees, including their roots. Sockets are left out, because restic ignores them."""

    entries: int = 0
    files: int = 0
    size_bytes: int = 0
    restored: RestoreSizeCounter = field(factory=RestoreSizeCounter)


async def count_trees(roots: Iterable[Path]) -> TreeCount:
    """Count the entries of directory trees in a thread. Raise INCOMPLETE if one cannot be read."""
    try:
        return await threads.run_sync(_walk_trees, [str(root) for root in roots])
    except OSError as error:
        text = f"some files are incomplete: {error.filename!r}: {error.strerror}"
        raise ResticError(ResticErrorKind.INCOMPLETE, text) from None


def _walk_trees(pending: list[str]) -> TreeCount:
    count = TreeCount()
    while pending:
        trio.from_thread.check_cancelled()
        path = pending.pop()
        status = os.lstat(path)
        count.entries += not stat.S_ISSOCK(status.st_mode)
        count.restored.add(path, status)
        if stat.S_ISREG(status.st_mode):
            count.files += 1
            count.size_bytes += status.st_size
        elif stat.S_ISDIR(status.st_mode):
            pending += (f"{path}/{name}" for name in os.listdir(path))
    return count
