"""File system operations on a volume's files, for `tree_copy.py`."""

from __future__ import annotations

import base64
import errno
import fcntl
import os
import shutil
import stat
from collections.abc import Generator, Iterator
from contextlib import closing
from pathlib import Path
from typing import IO

from swarm.classes import frozen
from swarm.ports.storage import disk
from swarm.ports.storage.directory_stack import DirectoryStack, remove_entry
from swarm.ports.volumes.disk_reserve import DiskReserve

_FICLONE = 0x40049409
"""The request code of ioctl_ficlone(2), for which Python has no constant."""
_SPARSE_CHUNK_BYTES = 64 << 10
"""The number of consecutive zero bytes that are left as a hole, rather than written, when a file is duplicated."""
_LOCAL_ATTRIBUTE_PREFIXES = ("security.selinux", "security.evm", "trusted.SGI_ACL_")
"""Prefixes of extended attributes that are never sent, set or removed. Each host labels (SELinux) and signs (EVM) its
own files. XFS lists each POSIX ACL a second time as `trusted.SGI_ACL_*`, and removing that name removes the ACL.
"""
_HINT_ATTRIBUTE_PREFIXES = ("btrfs.", "bcachefs.", "bcachefs_effective.")
"""The prefixes of extended attributes that are storage hints for a specific file system. These attributes are set only
if the target file system accepts them.
"""


@frozen
class TreeEntry:
    """An entry in a directory tree. The entry is held open until the walk moves on, so that no other process can
    replace it with a link to other files in the meantime.
    """

    name: str
    """The entry's path relative to the root of the tree. The root itself is named `.`."""
    info: os.stat_result
    descriptor: int

    @property
    def fd_path(self) -> str:
        """A path through `/proc/self/fd` that refers to the entry even if it has been renamed."""
        return f"/proc/self/fd/{self.descriptor}"


class TreeScan:
    """Lists a tree's entries with their `lstat` results, each directory before its contents. Iterate once, and `close`.

    Only directories are opened. A running container can replace any entry, so whoever needs more than the `lstat` result
    must use `open_entry` and not the name. Entries that vanish during the scan are skipped. Symbolic links are not followed,
    unless `root` itself is a link.
    """

    def __init__(self, root: Path) -> None:
        self._stack = DirectoryStack(root)
        self._name = "."
        self._opened: TreeEntry | None = None
        self._has_vanished = False
        """Whether `open_entry` has not found the current entry. If a directory returned, its contents would lack a parent."""

    def __iter__(self) -> Iterator[tuple[str, os.stat_result]]:
        stack = self._stack
        self._opened = TreeEntry(".", os.fstat(stack.descriptor), stack.descriptor)
        yield ".", self._opened.info
        # For each level: the length of its prefix in the current name, and its remaining entries. Storing the prefixes
        # themselves would take memory quadratic in the depth.
        levels = [(0, _list_directory(self._opened))]
        while levels:
            prefix_length, names = levels[-1]
            prefix, directory = f"{self._name}/"[:prefix_length], stack.descriptor
            for name in names:
                try:
                    info = os.lstat(name, dir_fd=directory)
                except FileNotFoundError:
                    continue
                self._name, self._opened, self._has_vanished = prefix + name, None, False
                yield self._name, info
                opened = self.open_entry() if stat.S_ISDIR(info.st_mode) else self._opened
                if opened is None:
                    continue
                if stat.S_ISDIR(opened.info.st_mode):
                    levels.append((len(opened.name) + 1, _list_directory(opened)))
                    break
                stack.leave()
            else:
                levels.pop()
                if levels:
                    stack.leave()

    def open_entry(self) -> TreeEntry | None:
        """Open what now has the name that was listed last, which may be of another type. Return None if it has vanished."""
        if self._opened is None and not self._has_vanished:
            try:
                self._stack.enter(self._name.rpartition("/")[2], os.O_PATH | os.O_NOFOLLOW)
            except FileNotFoundError:
                self._has_vanished = True
                return None
            descriptor = self._stack.descriptor
            self._opened = TreeEntry(self._name, os.fstat(descriptor), descriptor)
        return self._opened

    def close(self) -> None:
        """Close all descriptors."""
        self._stack.close()


def _list_directory(directory: TreeEntry) -> Iterator[str]:
    try:
        return iter(sorted(os.listdir(directory.fd_path)))
    except FileNotFoundError:
        return iter(())


def scan(root: Path) -> Generator[tuple[str, os.stat_result], None, None]:
    """Yield the name and the `lstat` result of each entry of a `TreeScan`. This takes a third of the time of `walk`."""
    with closing(TreeScan(root)) as tree:
        yield from tree


def walk(root: Path) -> Generator[TreeEntry, None, None]:
    """Open and yield each entry of a `TreeScan`."""
    with closing(TreeScan(root)) as tree:
        for _ in tree:
            if (entry := tree.open_entry()) is not None:
                yield entry


def create_reflink(file: IO[bytes], folder: Path) -> IO[bytes] | None:
    """Return an unnamed copy of `file` that shares its disk blocks (a reflink), or None if the file system does not
    support reflinks.
    """
    try:
        clone = os.fdopen(os.open(folder, os.O_RDWR | os.O_TMPFILE, 0o600), "r+b", buffering=0)
    except OSError:
        return None
    if try_reflink(file, clone):
        return clone
    clone.close()
    return None


def try_reflink(source: IO[bytes], target: IO[bytes]) -> bool:
    """Make `target` share the disk blocks of `source`. Return False if the file system refuses."""
    try:
        fcntl.ioctl(target.fileno(), _FICLONE, source.fileno())
    except OSError:
        return False
    return True


def break_hard_link(path: Path) -> None:
    """Replace a hard-linked file with an independent copy at this path. Holes are preserved. Raises ENOSPC at the reserve."""
    copy_path, zeros = find_unused_path(path), bytes(_SPARSE_CHUNK_BYTES)
    with path.open("rb") as source, copy_path.open("xb") as target:
        if not try_reflink(source, target):
            reserve = DiskReserve(path.parent)
            while data := source.read(_SPARSE_CHUNK_BYTES):
                if data == zeros:
                    target.seek(len(data), os.SEEK_CUR)
                else:
                    reserve.check(len(data))
                    target.write(data)
            target.truncate()
    copy_path.replace(path)


def find_unused_path(path: Path) -> Path:
    """Return an unused path in the same directory as this one."""
    candidate = path.with_name(path.name[:50] + ".part")
    while os.path.lexists(candidate):
        candidate = candidate.with_name(candidate.name + "_")
    return candidate


def fsync_path(path: Path) -> None:
    """Flush a file or directory to disk."""
    with disk.open_descriptor(str(path), os.O_RDONLY) as descriptor:
        os.fsync(descriptor)


def link_tree(source: Path, target: Path) -> None:
    """Create a copy of a directory tree whose files are hard links to the original's. Only a `TreeReceiver` may modify the
    copy.
    """
    pending = [os.listdir(source)]  # for each level, the entries that are still to be linked
    target.mkdir()
    with closing(DirectoryStack(source)) as old, closing(DirectoryStack(target)) as new:
        while old.names or pending[0]:
            if pending[-1]:
                name = pending[-1].pop()
                with new.annotate_errors(name):
                    if _link_entry(f"{old.path}/{name}", f"{new.path}/{name}"):
                        pending.append(os.listdir(f"{old.path}/{name}"))
                        old.enter(name)
                        new.enter(name)
            else:
                # A directory gets its metadata last: new entries change its time, and its mode may forbid them.
                pending.pop()
                old.leave()
                name = new.leave()
                with new.annotate_errors(name):
                    _copy_metadata(f"{old.path}/{name}", f"{new.path}/{name}")
    _copy_metadata(str(source.resolve()), str(target))


def _copy_metadata(source: str, target: str) -> None:
    """Copy the owner, mode, times and extended attributes of a directory or symbolic link."""
    wanted, current = os.lstat(source), os.lstat(target)
    if (wanted.st_uid, wanted.st_gid) != (current.st_uid, current.st_gid):
        os.chown(target, wanted.st_uid, wanted.st_gid, follow_symlinks=False)
    shutil.copystat(source, target, follow_symlinks=False)


def _link_entry(source: str, target: str) -> bool:
    """Hard-link a file, duplicate a symbolic link, or create an empty directory. Return whether it is a directory."""
    mode = os.lstat(source).st_mode
    if stat.S_ISDIR(mode):
        os.mkdir(target)
    elif stat.S_ISLNK(mode):
        os.symlink(os.readlink(source), target)
        _copy_metadata(source, target)
    else:
        os.link(source, target)
    return stat.S_ISDIR(mode)


def clear_directory(root: Path) -> None:
    """Delete the contents of a directory."""
    for path in list(root.iterdir()):
        remove(path)


def is_empty(root: Path) -> bool:
    return next(root.iterdir(), None) is None


def resolve_root(root: Path) -> Path:
    """Return the real location of a volume's directory. Operators may move it to another disk and leave a symbolic link."""
    return root.resolve()


def remove(path: Path) -> None:
    """Delete the file, link or directory tree at this path."""
    remove_entry(path)


def read_attributes(path: Path | str, *, follow_symlinks: bool) -> dict[str, str]:
    """Return the extended attributes that are copied with a file (ACLs, capabilities and so on), with values in base64."""
    try:
        names = os.listxattr(path, follow_symlinks=follow_symlinks)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return {}
    attributes = {}
    for name in names:
        if name.startswith(_LOCAL_ATTRIBUTE_PREFIXES):
            continue
        try:
            attributes[name] = base64.b64encode(os.getxattr(path, name, follow_symlinks=follow_symlinks)).decode()
        except OSError as error:
            if error.errno != errno.ENODATA:  # ENODATA means that the attribute was just removed
                raise
    return attributes


def set_attributes(path: Path, attributes: dict[str, str]) -> bool:
    """Make the extended attributes of a file equal to `attributes`. Return whether that changed anything.

    Raises an `OSError` that names the attribute if this file system cannot store it, unless it is only a storage hint.
    """
    current = read_attributes(path, follow_symlinks=False)
    # A hint that only the target has was inherited from a directory that its administrator configured.
    obsolete = [name for name in current if name not in attributes and not name.startswith(_HINT_ATTRIBUTE_PREFIXES)]
    for name in obsolete:
        os.removexattr(path, name, follow_symlinks=False)
    has_changed = bool(obsolete)
    for name, value in attributes.items():
        if current.get(name) == value or name.startswith(
            _LOCAL_ATTRIBUTE_PREFIXES
        ):  # older nodes send the local ones, too
            continue
        try:
            os.setxattr(path, name, base64.b64decode(value), follow_symlinks=False)
            has_changed = True
        except OSError as error:
            if not name.startswith(_HINT_ATTRIBUTE_PREFIXES):
                reason = f"cannot set the extended attribute {name} of {path.name!r}: {error.strerror}"
                raise OSError(error.errno, reason, str(path)) from error
    return has_changed


def set_metadata(path: Path, owner: tuple[int, int], mode: int, mtime_ns: int, attributes: dict[str, str]) -> bool:
    """Set a file's owner, mode, modification time and extended attributes, skipping values that are already correct.
    Return True if anything changed.
    """
    info = path.lstat()
    # The order matters: chown clears the setuid bit and the capabilities, and chmod rewrites the mask of the ACL.
    has_changed = (info.st_uid, info.st_gid) != owner
    if has_changed:
        os.chown(path, *owner, follow_symlinks=False)
    if not stat.S_ISLNK(info.st_mode) and (has_changed or stat.S_IMODE(info.st_mode) != stat.S_IMODE(mode)):
        os.chmod(path, stat.S_IMODE(mode))
        has_changed = True
    has_changed |= set_attributes(path, attributes)
    if info.st_mtime_ns != mtime_ns:
        os.utime(path, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
        has_changed = True
    return has_changed
