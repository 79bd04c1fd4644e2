"""Makes the directory that a `Sender` of `tree_copy.py` describes. That file explains the passes and their format."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from typing import IO, Any

from attrs import define, field

from swarm.ports.storage import disk
from swarm.ports.volumes import tree_files
from swarm.ports.volumes.tree_copy import CopyBroken, NoRoom, PathTooLong
from swarm.ports.volumes.tree_entries import MalformedEntry, decode_path, parse_entry
from swarm.ports.volumes.tree_files import remove, walk

LINE_BYTES_MAX = 1 << 20
FILES_SYNCED_MAX = 200
"""If more have changed, the whole file system is flushed at once. That also waits for the data of other writers, and a service is
down during the last pass."""


@define
class Receiver:
    """Makes the same directory here, in place."""

    root: Path = field(converter=tree_files.resolved)
    number: int = 0
    """That of the last complete pass. 0 if what is here is of no use."""
    _rest: bytearray = field(factory=bytearray)
    _next: int = 0
    _named: dict[str, dict[str, Any]] = field(factory=dict)
    """What this pass has named, in order."""
    _file: IO[bytes] | None = field(default=None, repr=False)
    _block: dict[str, Any] | None = None
    is_whole: bool = False
    _path: Path = Path()
    """Of the file that is being written."""
    _changed: dict[Path, None] = field(factory=dict)
    """The paths whose content, entries or metadata this pass has changed. They are flushed before the pass is complete."""

    def begin(self) -> None:
        """Prepare for a pass."""
        self.close()
        self._rest, self._next, self._named, self._block, self.is_whole = bytearray(), 0, {}, None, False
        self._changed.clear()

    def write(self, data: bytes) -> None:
        """Take the next bytes of a pass. Raises `CopyBroken` or `OSError`."""
        self._rest += data
        at = 0
        while not self.is_whole:
            if self._block is not None:
                size = self._block["bytes"]
                if len(self._rest) - at < size:
                    break
                assert self._file is not None, "a block belongs to a file"
                os.pwrite(self._file.fileno(), self._rest[at : at + size], self._block["at"])
                self._changed[self._path] = None
                self._block, at = None, at + size
                continue
            end = self._rest.find(b"\n", at)
            if end < 0:
                if len(self._rest) - at > LINE_BYTES_MAX:
                    raise CopyBroken("a line is too long")
                break
            self._take(parse_entry(self._rest[at:end], is_first=not self._next))
            at = end + 1
        del self._rest[:at]

    def close(self) -> None:
        """Close the file that is being written."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def _take(self, entry: dict[str, Any]) -> None:
        if not self._next:
            if "needs" in entry:
                raise NoRoom(entry["needs"])
            if entry["base"] not in (0, self.number):
                raise CopyBroken("the other node sends changes of another copy")
            self._next, self.number = entry["number"], 0
            if not entry["base"]:
                tree_files.empty(self.root)
        elif self._file is None and ("at" in entry or ("size" in entry and "name" not in entry)):
            raise MalformedEntry("it has content that belongs to no file")
        elif "at" in entry:
            self._block = entry
        elif "name" in entry:
            self.close()
            try:
                self._make(entry)
            except OSError as error:
                if error.errno == errno.ENAMETOOLONG:
                    raise PathTooLong(decode_path(entry["name"])) from None
                raise
        elif "size" in entry:
            assert self._file is not None, "its blocks came before"
            if os.fstat(self._file.fileno()).st_size != entry["size"]:
                os.ftruncate(self._file.fileno(), entry["size"])
                self._changed[self._path] = None
            self.close()
        else:
            self._finish()

    def _make(self, entry: dict[str, Any]) -> None:
        """Make a file, directory or link, or change it."""
        name = decode_path(entry["name"])
        parent = self._named.get(os.path.dirname(name) or ".", {})
        # A second spelling of a name, such as `a/`, could replace a directory with a link after it has passed this check.
        is_canonical = not {"", ".", ".."} & set(name.split("/"))
        is_inside = is_canonical and _is_directory(parent)
        if name in self._named or not (is_inside or (name == "." and _is_directory(entry))):
            raise CopyBroken("a name leads out of the copy")  # also one below a link
        path, self._named[name] = self.root / name, entry
        if _is_directory(entry):
            if not path.is_dir() or path.is_symlink():
                self._clear(path)
                path.mkdir()
        elif "link" in entry:
            if not path.is_symlink() or os.readlink(path) != decode_path(entry["link"]):
                self._clear(path)
                os.symlink(decode_path(entry["link"]), path)
        elif "twin" in entry:
            self._link(decode_path(entry["twin"]), path)
        elif entry.get("same"):
            if not path.is_file():
                raise CopyBroken("a file is missing that was there")
        else:
            if "was" in entry:
                self._rename(decode_path(entry["was"]), path)
            if path.is_symlink() or not path.is_file():
                self._clear(path)
            elif path.stat().st_nlink > 1:  # an earlier copy has it, too, or another name
                tree_files.part_from_others(path)
                self._changed |= dict.fromkeys((path, path.parent))
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            self._file = os.fdopen(descriptor, "r+b", buffering=0)
            self._path = path
            if os.fstat(descriptor).st_size < entry["size"]:
                os.ftruncate(descriptor, entry["size"])
                self._changed[path] = None

    def _clear(self, path: Path) -> None:
        """Make a name free."""
        remove(path)
        self._changed[path.parent] = None

    def _link(self, first: str, path: Path) -> None:
        """Give a file of this pass one more name."""
        place = self.root / first
        if first not in self._named or place.is_symlink() or not place.is_file():
            raise CopyBroken("a file is missing that was there")
        if path.is_symlink() or not path.is_file() or not path.samefile(place):
            self._clear(path)
            os.link(place, path)

    def _rename(self, former: str, path: Path) -> None:
        """Give a file of the last pass its new name."""
        place = self.root / former
        # `is_dir` comes first because `resolve` recurses on chains of links, and raises `RuntimeError` for a loop.
        if place.parent.is_dir() and not place.parent.resolve().is_relative_to(self.root):
            raise CopyBroken("a name leads out of the copy")
        if former in self._named or not place.is_file():
            raise CopyBroken("a file is missing that was there")
        beside = tree_files.free_name(path)
        place.replace(beside)
        remove(path)  # a directory had the name
        beside.replace(path)
        self._changed |= dict.fromkeys((place.parent, path.parent))

    def _finish(self) -> None:
        """Remove what is no longer there, and set owners, modes and times, directories last."""
        if "." not in self._named:
            raise CopyBroken("the copy ended early")
        # Only the top of each obsolete subtree is listed: the paths below it may be too long to use.
        obsolete = [
            found.name
            for found in walk(self.root)
            if found.name not in self._named and (os.path.dirname(found.name) or ".") in self._named
        ]
        for name in obsolete:
            self._clear(self.root / name)
        for name, entry in reversed(self._named.items()):
            path = self.root / name
            if tree_files.set_metadata(path, tuple(entry["owner"]), entry["mode"], entry["time"], entry["more"]):
                self._changed[path] = None
        self._flush()
        self.number, self.is_whole = self._next, True

    def _flush(self) -> None:
        """Make every change of this pass durable.

        On ext4 and XFS, one fsync usually commits all earlier metadata changes as well. On btrfs it does not, so each changed
        inode needs its own, even if only its owner has changed.
        """
        # A symbolic link cannot be opened for fsync.
        if len(self._changed) > FILES_SYNCED_MAX or any(path.is_symlink() for path in self._changed):
            disk.sync_file_system(str(self.root))
            return
        for path in (*self._changed, self.root):
            if path.exists():  # else it has another name by now
                tree_files.sync(path)


def _is_directory(entry: dict[str, Any]) -> bool:
    return stat.S_ISDIR(entry.get("mode", 0)) and "size" not in entry and "link" not in entry
