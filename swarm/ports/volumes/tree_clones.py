"""Extends the copy passes of `tree_copy.py` for two directories on one file system that supports reflinks (XFS, btrfs).

A large file that has changed is cloned instead of read, so it takes neither time nor disk space. The sender leaves the
clone in a staging directory, and the receiver moves it into place. Any file that cannot be cloned is sent as usual.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Generator
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import IO, Any

from swarm.ports.volumes import tree_files
from swarm.ports.volumes.tree_copy import (
    BLOCK_BYTES,
    BLOCK_DIGEST_BYTES,
    CHUNK_BYTES,
    SendPass,
    SentFile,
    TreeSender,
    encode_line,
)
from swarm.ports.volumes.tree_receiver import TreeReceiver

CLONED_FILE_BYTES_MIN = CHUNK_BYTES
"""The size below which copying a file is faster than cloning it."""
_UNKNOWN_DIGEST = b"\xff" * BLOCK_DIGEST_BYTES
"""The placeholder digest of a block that was cloned without being read. If a later pass cannot clone the file, it sends
every block.
"""


def can_clone(source: Path, target: Path) -> bool:
    """Return whether the first large file in `source` can be cloned into the directory `target`."""
    with closing(tree_files.TreeScan(source)) as tree:
        for _, info in tree:
            entry = tree.open_entry() if info.st_size >= CLONED_FILE_BYTES_MIN else None
            if entry is not None and stat.S_ISREG(entry.info.st_mode):
                with open(entry.fd_path, "rb") as file:
                    clone = tree_files.create_reflink(file, target)
                if clone is not None:
                    clone.close()
                return clone is not None
    return False


class CloningSender(TreeSender):
    """A sender that clones large files into `staging`, an empty directory, for a `CloningReceiver`."""

    def __init__(self, root: Path, staging: Path) -> None:
        super().__init__(root)
        self._staging = staging
        self._numbers = count(1)

    def stage_clone(self, file: IO[bytes]) -> Path | None:
        """Clone a file into the staging directory. Return the clone's path, or None if the file system refuses."""
        path = self._staging / str(next(self._numbers))
        with path.open("xb") as clone:
            if tree_files.try_reflink(file, clone):
                return path
        path.unlink()
        return None

    def _start_pass(self, receiver_files: dict[str, SentFile], is_snapshot: bool, is_at_rest: bool) -> SendPass:
        return _CloningPass(self, receiver_files, is_snapshot, is_snapshot or is_at_rest)


class _CloningPass(SendPass):
    _sender: CloningSender

    def _send_blocks(
        self, file: IO[bytes], metadata: dict[str, Any], old_digests: bytes
    ) -> Generator[bytes, None, bytes]:
        clone = self._sender.stage_clone(file) if metadata["size"] >= CLONED_FILE_BYTES_MIN else None
        if clone is None:
            return (yield from super()._send_blocks(file, metadata, old_digests))
        self.out += encode_line(metadata | {"clone": clone.name})
        return _UNKNOWN_DIGEST * -(-clone.stat().st_size // BLOCK_BYTES)


class CloningReceiver(TreeReceiver):
    """A receiver for the passes of a `CloningSender` in the same process. It must never read a pass from another node."""

    def __init__(self, root: Path, staging: Path) -> None:
        super().__init__(root)
        self._staging = staging

    def _create_entry(self, entry: dict[str, Any]) -> None:
        super()._create_entry(entry)
        if "clone" in entry:
            self._close_file()
            os.replace(self._staging / entry["clone"], self._path)
            self._record_change(self._path, self._path.parent)
