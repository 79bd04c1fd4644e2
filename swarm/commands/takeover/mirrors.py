"""Copies a node's small files to this machine, so that they are packed by the same code as a checkout's."""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Collection, Sequence
from pathlib import Path

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common.context import exit_with_error
from swarm.commands.takeover.node import ProjectNode
from swarm.model.compose_projects import HostFile, HostPath, HostPathKind
from swarm.model.shipped_files import SOURCE_BYTES_MAX
from swarm.ports.storage.local_sources import LocalSource, SourceKind, examine_source


@frozen
class Mirror:
    """A local copy of a path on the node."""

    path: Path | None = None
    """None if the node has nothing there that could be shipped."""
    files: tuple[HostFile, ...] = ()
    is_missing: bool = False

    def examine(self, left_out: Collection[str]) -> LocalSource:
        """Return what `examine_source` would return on the node."""
        if self.is_missing:
            return LocalSource(SourceKind.MISSING, "does not exist on the project's node")
        if self.path is None:
            return LocalSource(
                SourceKind.TOO_LARGE, "cannot be fetched from the project's node: use -f with a checkout"
            )
        source = examine_source(str(self.path), str(self.path.parent), left_out=left_out)
        # The copies belong to whoever runs this command.
        private = {entry.path or b"." for entry in source.private}
        owners = [(stat.S_ISDIR(it.mode), it.owner[0] == 0, it.owner) for it in self.files if it.name in private]
        return evolve(source, owner=min(owners)[2]) if source.owner and owners else source


def fetch_mirror(node: ProjectNode, path: str, found: HostPath, directory: Path) -> Mirror:
    """Copy a path into `directory`, if it is small. `found` is the result of its survey."""
    is_readable = found.kind in (HostPathKind.FILE, HostPathKind.DIRECTORY) and not found.content.is_database
    files = node.read_tree(path).files if is_readable and found.size_bytes <= SOURCE_BYTES_MAX else ()
    if not files:
        return Mirror(is_missing=found.kind is HostPathKind.MISSING)
    root = Path(tempfile.mkdtemp(dir=directory), Path(path).name or "root")  # the name shows that `.env` is private
    write_mirror(files, root)
    return Mirror(root, files)


def write_mirror(files: Sequence[HostFile], root: Path) -> None:
    """Recreate a node's files at `root`, which must not exist, in a private directory.

    A name must be in a directory that an earlier entry has created, so a node cannot make this write anywhere else.
    """
    directories: dict[bytes, int] = {}
    for file in files:
        parent, _, last = file.name.rpartition(b"/")
        is_root = file.name == b"." and file is files[0]
        if not is_root and (last in (b"", b".", b"..") or file.name[:1] == b"/" or (parent or b".") not in directories):
            exit_with_error(f"the node sent the invalid file name {file.name!r}")
        path = root / os.fsdecode(file.name)
        if stat.S_ISDIR(file.mode):
            path.mkdir(0o700)
            directories[file.name] = file.mode
        elif stat.S_ISLNK(file.mode) and not is_root:
            path.symlink_to(os.fsdecode(file.data))
        elif stat.S_ISREG(file.mode):
            with path.open("xb") as opened:
                opened.write(file.data)
            path.chmod(file.mode & 0o777)
    for name, mode in reversed(directories.items()):
        (root / os.fsdecode(name)).chmod(mode & 0o777)
