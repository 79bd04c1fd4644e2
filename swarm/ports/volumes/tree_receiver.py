"""Builds the directory tree that a `TreeSender` transmits. See `tree_copy.py` for the copy passes and their format."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from typing import IO, Any

from attrs import define, field

from swarm.ports.volumes import tree_files
from swarm.ports.volumes.tree_copy import NotEnoughSpace, PathTooLong, TreeCopyError
from swarm.ports.volumes.tree_entries import MalformedEntry, decode_path, parse_entry
from swarm.ports.volumes.tree_files import remove, scan
from swarm.ports.volumes.tree_flushes import INDIVIDUAL_FSYNCS_MAX as INDIVIDUAL_FSYNCS_MAX
from swarm.ports.volumes.tree_flushes import TargetFlusher

LINE_BYTES_MAX = 1 << 20


@define
class TreeReceiver:
    """A receiver that applies a sender's copy passes to a local directory, in place."""

    root: Path = field(converter=tree_files.resolve_root)
    number: int = 0
    """The number of the last complete copy pass, or 0 if the local contents are unusable."""
    _rest: bytearray = field(factory=bytearray)
    _next: int = 0
    _named: dict[str, bool] = field(factory=dict)
    """The entries that the sender has listed in the current copy pass, and whether each is a directory."""
    _metadata: list[tuple[str, tuple[int, int], int, int, dict[str, str]]] = field(factory=list)
    """The name, owner, mode, mtime and attributes of the entries whose metadata is set when the pass ends, in order."""
    _file: IO[bytes] | None = field(default=None, repr=False)
    _block: dict[str, Any] | None = None
    is_whole: bool = False
    _path: Path = Path()
    """The path of the file that is being written."""
    _flusher: TargetFlusher | None = None

    def start_pass(self) -> None:
        """Reset the parser state for a new copy pass."""
        self.close()
        self._rest, self._next, self._block, self.is_whole = bytearray(), 0, None, False

    def write(self, data: bytes) -> None:
        """Process the next bytes of a copy pass. Raises `TreeCopyError` or `OSError`."""
        self._rest += data
        offset = 0
        while not self.is_whole:
            if self._block is not None:
                size = self._block["bytes"]
                if len(self._rest) - offset < size:
                    break
                assert self._file is not None, "a block must belong to an open file"
                os.pwrite(self._file.fileno(), self._rest[offset : offset + size], self._block["at"])
                self._record_change(self._path)
                self._block, offset = None, offset + size
                continue
            end = self._rest.find(b"\n", offset)
            if end < 0:
                if len(self._rest) - offset > LINE_BYTES_MAX:
                    raise TreeCopyError("the other node sent a line that is too long")
                break
            self._apply_entry(parse_entry(self._rest[offset:end], is_first=not self._next))
            offset = end + 1
        del self._rest[:offset]

    def close(self) -> None:
        """Release the descriptors and the memory of the current pass."""
        self._close_file()
        self._named, self._metadata = {}, []
        if self._flusher is not None:
            self._flusher.close()
            self._flusher = None

    def _record_change(self, *paths: Path) -> None:
        assert self._flusher is not None, "a pass must be in progress"
        self._flusher.add(*paths)

    def _close_file(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    def _apply_entry(self, entry: dict[str, Any]) -> None:
        # The first line is the header. The pass number stays 0 until the end, so an interrupted pass is never used as a
        # base.
        if not self._next:
            if "needs" in entry:
                raise NotEnoughSpace(entry["needs"])
            if entry["base"] not in (0, self.number):
                raise TreeCopyError("the other node sent incremental changes that are based on a different copy pass")
            self._next, self.number = entry["number"], 0
            self.close()
            self._flusher = TargetFlusher(self.root)
            if not entry["base"]:
                tree_files.clear_directory(self.root)
        elif self._file is None and ("at" in entry or ("size" in entry and "name" not in entry)):
            raise MalformedEntry("file content arrived while no file was open")
        elif "at" in entry:
            self._block = entry
        elif "name" in entry:
            self._close_file()
            try:
                self._create_entry(entry)
            except OSError as error:
                if error.errno == errno.ENAMETOOLONG:
                    raise PathTooLong(decode_path(entry["name"])) from None
                raise
        elif "size" in entry:
            assert self._file is not None, "a file must be open when its size entry arrives"
            if os.fstat(self._file.fileno()).st_size != entry["size"]:
                os.ftruncate(self._file.fileno(), entry["size"])
                self._record_change(self._path)
            self._close_file()
        else:
            self._finish_pass()

    def _create_entry(self, entry: dict[str, Any]) -> None:
        """Create or update a file, directory or link."""
        name = decode_path(entry["name"])
        # A non-canonical form of a name, such as `a/`, could replace a directory with a link after it has passed this
        # check.
        is_canonical = not {"", ".", ".."} & set(name.split("/"))
        is_inside = is_canonical and self._named.get(name.rpartition("/")[0] or ".", False)
        if name in self._named or not (is_inside or (name == "." and _is_directory(entry))):
            raise TreeCopyError(
                "a received path points outside the target directory"
            )  # this also rejects paths below a symbolic link
        is_directory = self._named[name] = _is_directory(entry)
        is_same = entry.get("same") and not (is_directory or "link" in entry or "twin" in entry)
        if is_same and self._has_same_metadata(name, entry):
            return
        self._metadata.append((name, tuple(entry["owner"]), entry["mode"], entry["time"], entry["more"]))
        path = self.root / name
        if is_directory:
            if not path.is_dir() or path.is_symlink():
                self._remove_path(path)
                path.mkdir()
        elif "link" in entry:
            if not path.is_symlink() or os.readlink(path) != decode_path(entry["link"]):
                self._remove_path(path)
                os.symlink(decode_path(entry["link"]), path)
        elif "twin" in entry:
            self._create_hard_link(decode_path(entry["twin"]), path)
        elif not is_same:
            if "was" in entry:
                self._rename(decode_path(entry["was"]), path)
            self._open_file(path, entry["size"])

    def _has_same_metadata(self, name: str, entry: dict[str, Any]) -> bool:
        """Return whether an unchanged file has the metadata of its line. Raises `TreeCopyError` if the file is missing."""
        path = f"{self.root}/{name}"  # a `Path` would take longer to build than the system calls take
        info = _lstat_if_exists(path)
        if info is None or not stat.S_ISREG(info.st_mode):
            raise TreeCopyError("a file from an earlier copy pass is missing")
        attributes = tree_files.read_attributes(path, follow_symlinks=False)
        current = info.st_mode, [info.st_uid, info.st_gid], info.st_mtime_ns, attributes
        return current == (entry["mode"], entry["owner"], entry["time"], entry["more"])

    def _open_file(self, path: Path, size: int) -> None:
        """Open or create the file whose blocks follow."""
        info = _lstat_if_exists(path)
        if info is None:
            self._record_change(path.parent)
        elif not stat.S_ISREG(info.st_mode):
            self._remove_path(path)
        elif info.st_nlink > 1:  # hard-linked to an earlier replica or to another path
            tree_files.break_hard_link(path)
            self._record_change(path, path.parent)
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        self._file, self._path = os.fdopen(descriptor, "r+b", buffering=0), path
        if os.fstat(descriptor).st_size < size:
            os.ftruncate(descriptor, size)
            self._record_change(path)

    def _remove_path(self, path: Path) -> None:
        """Remove whatever is at this path."""
        remove(path)
        self._record_change(path.parent)

    def _create_hard_link(self, original_name: str, path: Path) -> None:
        """Create an additional hard link to a file of this pass."""
        original = self.root / original_name
        if original_name not in self._named or original.is_symlink() or not original.is_file():
            raise TreeCopyError("the target of a hard link is missing")
        if path.is_symlink() or not path.is_file() or not path.samefile(original):
            self._remove_path(path)
            os.link(original, path)

    def _rename(self, old_name: str, path: Path) -> None:
        """Rename a file from the previous pass."""
        old_path = self.root / old_name
        # `is_dir` comes first because `resolve` recurses on chains of links, and raises `RuntimeError` for a loop.
        if old_path.parent.is_dir() and not old_path.parent.resolve().is_relative_to(self.root):
            raise TreeCopyError("a received path points outside the target directory")
        if old_name in self._named or not old_path.is_file():
            raise TreeCopyError("a file from an earlier copy pass is missing")
        beside = tree_files.find_unused_path(path)
        old_path.replace(beside)
        remove(path)  # a directory may be in the way
        beside.replace(path)
        self._record_change(old_path.parent, path.parent)

    def _finish_pass(self) -> None:
        """Remove obsolete entries, set owners, modes and times (directories last), and flush the changes."""
        if "." not in self._named:
            raise TreeCopyError("the copy pass ended without an entry for the root directory")
        # Only the top of each obsolete subtree is listed: the paths below it may be too long to use.
        obsolete = [
            name
            for name, _ in scan(self.root)
            if name not in self._named and (os.path.dirname(name) or ".") in self._named
        ]
        for name in obsolete:
            self._remove_path(self.root / name)
        for name, owner, mode, mtime_ns, attributes in reversed(self._metadata):
            path = self.root / name
            if tree_files.set_metadata(path, owner, mode, mtime_ns, attributes):
                self._record_change(path)
        assert self._flusher is not None, "a pass must be in progress"
        self._flusher.flush()
        self.close()
        self.number, self.is_whole = self._next, True


def _lstat_if_exists(path: Path | str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except FileNotFoundError:
        return None


def _is_directory(entry: dict[str, Any]) -> bool:
    return stat.S_ISDIR(entry.get("mode", 0)) and "size" not in entry and "link" not in entry
