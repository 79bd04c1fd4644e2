"""Copies a node's small files to this machine, so that they are packed by the same code as a checkout's."""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Collection, Sequence
from pathlib import Path

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, exit_with_error
from swarm.commands.compose.project_paths import get_ending
from swarm.commands.takeover.node import ProjectNode
from swarm.model.compose_projects import HostFile, HostPath, HostPathKind
from swarm.model.path_records import is_within
from swarm.model.private_paths import digest_path, is_world_readable, was_private
from swarm.model.shipped_files import SOURCE_BYTES_MAX
from swarm.ports.storage.local_sources import LocalSource, SourceKind, examine_source
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.compose_imports import ReadProjectPath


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
    return make_mirror(fetch_tree(node, path, found, has_checkout=False), path, directory)


def fetch_tree(node: ProjectNode, path: str, found: HostPath, *, has_checkout: bool) -> HostPath:
    """Fetch the files at `path` from the node. Return `found`, the path's survey result, if it cannot be shipped.

    If there is a local checkout, only the file modes are needed, so a failed request is not an error: the whole path is
    reported as private instead.
    """
    is_readable = found.kind in (HostPathKind.FILE, HostPathKind.DIRECTORY) and not found.content.is_database
    if not is_readable or found.size_bytes > SOURCE_BYTES_MAX:
        return found
    if not has_checkout:
        return node.read_tree(path)
    try:
        request = ReadProjectPath(node.project.node_id, path, wants_files=True)
        return node.context.ask_or_raise(request, DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError:
        return evolve(found, private_path=path)


def hide_private_on_node(source: LocalSource, tree: HostPath, path: str, key: str) -> LocalSource:
    """Return `source` with every entry marked private that is not world-readable on the node.

    `source` is the local copy (a mirror or a checkout) of the project path `key`. `path` is its location on the node,
    and `tree` is the result of `fetch_tree` for it.

    A parent directory that is not world-readable makes all entries private, but only if `key` names that directory. For
    `./conf/app`, the mode of `conf` matters, and the modes of the project directory and its parents do not. A deploy
    applies the same rule.
    """
    ending = get_ending(key)
    if tree.private_path is None:  # an older node does not say whether the directories in between are private
        is_all_private = bool(tree.files) and ending.count("/") > 1
    else:
        is_all_private = bool(tree.private_path) and not is_within(path.removesuffix(ending) or "/", tree.private_path)
    private = {
        digest_path(key, b"" if it.name == b"." else it.name) for it in tree.files if not is_world_readable(it.mode)
    }
    return source.hide(lambda entry: is_all_private or was_private(private, key, entry.path))


def make_mirror(tree: HostPath, path: str, directory: Path) -> Mirror:
    """Copy the result of `fetch_tree` for the node's `path` into `directory`."""
    if not (files := tree.files):
        return Mirror(is_missing=tree.kind is HostPathKind.MISSING)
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
