"""Reads and changes the files of a volume, for `tree_copy.py`."""

from __future__ import annotations

import base64
import errno
import fcntl
import os
import shutil
import stat
from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO

from attrs import frozen

from swarm.ports.storage import disk

_FICLONE = 0x40049409
"""ioctl_ficlone(2); Python has no name for it."""
_PIECE_BYTES = 64 << 10
"""So many zeros in a row stay a hole when a file is duplicated."""


@frozen
class Found:
    """Something in a tree. It is held until the walk goes on: no program can put a link to other files in its place."""

    name: str
    """The path from the root, which is `.`."""
    info: os.stat_result
    descriptor: int

    @property
    def place(self) -> str:
        """A path that leads to it, whatever its name is by now."""
        return f"/proc/self/fd/{self.descriptor}"


def walk(root: Path) -> Generator[Found, None, None]:
    """A directory comes before what is in it. What vanishes meanwhile is left out. Only the root may be reached by a link."""
    held: list[tuple[str, int, Iterator[str]]] = []
    name, descriptor = ".", os.open(root, os.O_PATH | os.O_DIRECTORY)
    try:
        while True:
            inner: list[str] = []
            held.append(("" if name == "." else f"{name}/", descriptor, iter(inner)))
            found = Found(name, os.fstat(descriptor), descriptor)
            yield found
            if stat.S_ISDIR(found.info.st_mode):
                with suppress(FileNotFoundError):
                    inner += sorted(os.listdir(found.place))
            following = _next(held)
            if following is None:
                return
            name, descriptor = following
    finally:
        for _, descriptor, _ in held:
            os.close(descriptor)


def _next(held: list[tuple[str, int, Iterator[str]]]) -> tuple[str, int] | None:
    """Open what comes next in the innermost directory that has more, and close those that have not."""
    while held:
        prefix, folder, names = held[-1]
        for name in names:
            with suppress(FileNotFoundError):
                return prefix + name, os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
        os.close(held.pop()[1])
    return None


def clone(opened: IO[bytes], folder: Path) -> IO[bytes] | None:
    """A file without a name that shares the blocks of this one; None if the file system cannot do that."""
    try:
        made = os.fdopen(os.open(folder, os.O_RDWR | os.O_TMPFILE, 0o600), "r+b", buffering=0)
    except OSError:
        return None
    if _share(opened, made):
        return made
    made.close()
    return None


def _share(source: IO[bytes], target: IO[bytes]) -> bool:
    try:
        fcntl.ioctl(target.fileno(), _FICLONE, source.fileno())
    except OSError:
        return False
    return True


def part_from_others(path: Path) -> None:
    """Give a file with several names a content of its own under this one. Its holes stay holes."""
    own, zeros = free_name(path), bytes(_PIECE_BYTES)
    with path.open("rb") as source, own.open("xb") as target:
        if not _share(source, target):
            while data := source.read(_PIECE_BYTES):
                if data == zeros:
                    target.seek(len(data), os.SEEK_CUR)
                else:
                    target.write(data)
            target.truncate()
    own.replace(path)


def free_name(path: Path) -> Path:
    """A path beside this one, where nothing is."""
    found = path.with_name(path.name[:50] + ".part")
    while os.path.lexists(found):
        found = found.with_name(found.name + "_")
    return found


def sync(path: Path) -> None:
    """Have a file or directory reach the disk."""
    with disk.opened(str(path), os.O_RDONLY) as descriptor:
        os.fsync(descriptor)


def link_tree(source: Path, target: Path) -> None:
    """Make a directory with the same files as another one, each with one more name. Only a `Receiver` may change it."""
    shutil.copytree(source, target, symlinks=True, copy_function=os.link)


def empty(root: Path) -> None:
    """Delete what is in a directory."""
    for path in list(root.iterdir()):
        remove(path)


def is_empty(root: Path) -> bool:
    return next(root.iterdir(), None) is None


def resolved(root: Path) -> Path:
    """Where a volume's directory really is: people move it to another disk, and leave a link."""
    return root.resolve()


def remove(path: Path) -> None:
    """Delete whatever has this name."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def attributes(path: Path | str, *, follow: bool) -> dict[str, str]:
    """Access lists, capabilities and the like, where the file system has them."""
    try:
        names = os.listxattr(path, follow_symlinks=follow)
    except OSError:
        return {}
    found = {}
    for name in names:
        try:
            found[name] = base64.b64encode(os.getxattr(path, name, follow_symlinks=follow)).decode()
        except OSError as error:
            if error.errno != errno.ENODATA:  # else it was removed just now
                raise
    return found


def set_attributes(path: Path, wanted: dict[str, str]) -> None:
    """Give it these and no others."""
    present = attributes(path, follow=False)
    for name in present.keys() - wanted.keys():
        if not name.startswith("security.selinux"):
            os.removexattr(path, name, follow_symlinks=False)
    for name, value in wanted.items():
        if present.get(name) != value and not name.startswith("security.selinux"):  # each machine labels its own
            os.setxattr(path, name, base64.b64decode(value), follow_symlinks=False)
