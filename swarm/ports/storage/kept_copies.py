"""The copies of a volume's data that a node keeps for another one, beside the volume's own directory.

An engine keeps the data of volume `pgdata` in `volumes/pgdata/_data`. A copy is `volumes/pgdata/_copy-MOMENT`, and has that name
only when it is whole. So `docker volume rm` deletes it with the volume, and no container ever sees it.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from attrs import define, field

from swarm.ports.storage import disk
from swarm.ports.storage.tree_copy import PART_BYTES, CopyBroken, Sender
from swarm.ports.storage.tree_files import is_empty, link_tree, remove, sync, walk

_COPY = "_copy-"
_PART = "_part"
_USED = "_used-"
"""Marks that a copy has become the volume's data."""
_ASIDE = "_aside"
_REPLACEABLE = "_replaceable"
"""Marks data that a move may overwrite. It has the ticket of the only move that may, or is empty."""
_ORIGIN = "_origin"
"""Has a random name of the volume. It is deleted with the volume, so one that the engine makes anew gets another."""
_SOURCE = "_source"
"""Has the host that the last copy came from, and the volume's origin there."""


def let_replace(data: Path, ticket: str = "") -> None:
    """Any move may overwrite the volume's data until somebody writes there, or only the one with this ticket."""
    _remove_beside(data, _USED)
    _note(data.with_name(_REPLACEABLE), ticket)


def is_replaceable(data: Path, ticket: str) -> bool:
    """Whether the move with this ticket destroys nothing there that exists nowhere else."""
    mark = data.with_name(_REPLACEABLE)
    if is_empty(data):
        return True
    allowed = mark.read_text() if mark.exists() else None
    return allowed == ticket or (allowed == "" and not _is_written_since(data, mark.stat().st_mtime_ns))


def _is_written_since(data: Path, time_ns: int) -> bool:
    """A write sets both times. One alone is also set by a new name, or has come from another machine's clock."""
    with closing(walk(data)) as tree:
        return any(min(found.info.st_mtime_ns, found.info.st_ctime_ns) > time_ns for found in tree)


def _note(path: Path, text: str) -> None:
    """Write a small file that a loss of power leaves whole."""
    new = path.with_suffix(".new")
    new.write_text(text)
    sync(new)
    new.replace(path)
    sync(path.parent)


def origin(data: Path, fresh: str) -> str:
    """What tells a volume from others that had or get its name on this node. `fresh` if it is asked for the first time."""
    mark = data.with_name(_ORIGIN)
    try:
        if not mark.exists():
            _note(mark, fresh)
    except OSError:
        return ""  # a full disk is no reason to make no copy
    return mark.read_text()


def is_of_another(data: Path, host: str, origin: str) -> bool:
    """Whether a copy is here, and of a volume that this host had before the one with that origin."""
    mark = data.with_name(_SOURCE)
    if not mark.exists() or not any(data.parent.glob(f"{_COPY}*")):
        return False
    source, _, before = mark.read_text().partition(" ")
    return source == host and before not in ("", origin)


def has_copy(data: Path, moment: str) -> bool:
    """Whether the whole copy of that moment is here."""
    return data.with_name(_COPY + moment).is_dir()


def _remove_beside(data: Path, *beginnings: str, but: Path | None = None) -> None:
    for path in list(data.parent.iterdir()):
        if path.name.startswith(beginnings) and path != but:
            remove(path)


def begin(data: Path, base: str) -> tuple[Path, bool]:
    """A directory for the next copy, and whether it has the content of the copy `base`. Deletes all other copies."""
    _check(data)
    part, last = data.with_name(_PART), data.with_name(_COPY + base)
    _remove_beside(data, _PART, _USED, _COPY, but=last)
    is_based = bool(base) and last.is_dir()
    if is_based:
        link_tree(last, part)
    else:
        part.mkdir()
    return part, is_based


def finish(data: Path, moment: str, host: str, origin: str) -> None:
    """The copy that was begun is whole: give it its name, and note where it came from."""
    # Flush before the rename: the name promises a complete copy, and nothing has synced what `link_tree` created.
    disk.sync_file_system(str(data.with_name(_PART)))
    _note(data.with_name(_SOURCE), f"{host} {origin}")
    os.replace(data.with_name(_PART), data.with_name(_COPY + moment))
    disk.sync_directory(str(data.parent))


def use(data: Path, moment: str) -> None:
    """Have a copy take the place of the volume's data, which are deleted with all other copies. May be repeated.

    Raises `CopyBroken`.
    """
    copy, mark = data.with_name(_COPY + moment), data.with_name(_USED + moment)
    if copy.is_dir():
        mark.mkdir(exist_ok=True)
        _remove_beside(data, _PART, _COPY, but=copy)  # they share files with this one
        remove(data)
        os.replace(copy, data)
        disk.sync_directory(str(data.parent))
    elif not mark.exists():
        raise CopyBroken("the copy is not there any more: somebody has deleted it")


def is_used(data: Path, moment: str) -> bool:
    """Whether the copy has become the volume's data."""
    return data.with_name(_USED + moment).exists() and not data.with_name(_COPY + moment).exists()


def set_aside(data: Path, other: Path) -> None:
    """Exchange the data of a volume with those of another one, which is empty. May be repeated after a loss of power."""
    _check(data)
    # The last writes to the volume may exist nowhere else, and the caller reports them as saved.
    disk.sync_file_system(str(data.parent))
    aside = data.with_name(_ASIDE)
    if not aside.exists():
        os.replace(data, aside)
    if not data.exists():
        os.replace(other, data)
    os.replace(aside, other)
    disk.sync_directory(str(data.parent))
    disk.sync_directory(str(other.parent))


def has_data(data: Path) -> bool:
    """Whether a volume has anything in it, also if a loss of power has interrupted `set_aside`."""
    return data.with_name(_ASIDE).exists() or (data.is_dir() and not is_empty(data))


def _check(data: Path) -> None:
    if data.name != "_data":
        raise CopyBroken(f"the engine keeps volumes in an unknown way: {data}")


@define
class Held:
    """A pass of one moment, whose files may change again."""

    _spool: IO[bytes] = field(repr=False)
    _rest: Generator[bytes, None, None] = field(repr=False)

    def parts(self) -> Iterator[bytes]:
        """The pass, once."""
        try:
            while data := self._spool.read(PART_BYTES):
                yield data
            yield from self._rest
        finally:
            self.close()

    def close(self) -> None:
        """Forget what was kept."""
        self._spool.close()
        self._rest.close()


def hold(senders: Iterable[Sender], folder: Path, limit_s: float) -> list[Held]:
    """What has changed in these directories since their last passes. Nobody may write there until this returns.

    What the file system cannot keep by itself is written to `folder`. Raises `CopyBroken` after `limit_s`.
    """
    until, found = time.monotonic() + limit_s, list[Held]()
    try:
        for sender in senders:
            spool: IO[bytes] = TemporaryFile(dir=folder)  # noqa: SIM115 - `Held` closes it
            rest = sender.parts(sender.number, is_moment=True)
            found.append(Held(spool, rest))
            while part := next(rest):
                spool.write(part)
                if time.monotonic() > until:
                    what = f"so much changes that a copy would stop the containers for more than {limit_s:g} s"
                    raise CopyBroken(f"{what}; XFS or btrfs helps")
            spool.seek(0)
    except BaseException:
        forget(found)
        raise
    return found


def forget(held: Iterable[Held]) -> None:
    """Nobody takes these passes."""
    for one in held:
        one.close()


def note_paused(record: Path, containers: Sequence[str]) -> None:
    """Note the containers that are paused, for a process that follows a killed one."""
    if containers:
        disk.replace_bytes(str(record), json.dumps(containers).encode())
    else:
        record.unlink(missing_ok=True)


def paused(record: Path) -> list[str]:
    """What was noted last."""
    return [str(one) for one in json.loads(record.read_bytes())] if record.exists() else []
