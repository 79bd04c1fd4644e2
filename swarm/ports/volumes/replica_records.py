"""The files of a replication round: the partial replica, where it came from, and the snapshot that the source holds.

An engine keeps the data of volume `pgdata` in `volumes/pgdata/_data`. A replica is `volumes/pgdata/_copy-SNAPSHOT`, and has that
name only when it is complete. So `docker volume rm` deletes it with the volume, and no container ever sees it.
`procedures.py` names, rotates and promotes replicas.
"""

from __future__ import annotations

import json
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from attrs import define, field, frozen

from swarm.model.ids import NEVER, Instant
from swarm.model.volumes.markers import Generation
from swarm.ports.storage import disk
from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import open_folder, write_note
from swarm.ports.volumes.storage import DATA, PARTIAL_REPLICA, REPLICA_PREFIX, VolumeStorage
from swarm.ports.volumes.tree_copy import PART_BYTES, CopyBroken, Sender
from swarm.ports.volumes.tree_files import link_tree, remove

_ORIGIN = "_origin"
"""Has a random name of the volume. It is deleted with the volume, so one that the engine makes anew gets another."""
_SOURCE = "_source"
"""Has the host that the last copy came from, and the volume's origin there."""


class PauseTooLong(CopyBroken):
    """A round has failed after pausing the containers for long. Repeating it at once would pause them again."""


@frozen
class Round:
    """The parameters of a replication round for one volume. The defaults are those of a leader that keeps no generations."""

    generation: Generation | None = None
    base: str = ""
    date: str = ""
    snapshot_at: Instant = NEVER
    keeps_generations: bool = False


def let_replace(data: Path, ticket: str = "") -> None:
    """Apply `volume_procedures.allow_replacement` to the volume with this mounted path."""
    procedures.allow_replacement(*open_folder(data), ticket)


def origin(data: Path, fresh: str) -> str:
    """What tells a volume from others that had or get its name on this node. `fresh` if it is asked for the first time."""
    mark = data.with_name(_ORIGIN)
    try:
        if not mark.exists():
            write_note(mark, fresh)
    except OSError:
        return ""  # a full disk is no reason to make no copy
    return mark.read_text()


def is_of_another(data: Path, host: str, origin: str) -> bool:
    """Whether a copy is here, and of a volume that this host had before the one with that origin."""
    mark = data.with_name(_SOURCE)
    if not mark.exists() or not any(data.parent.glob(f"{REPLICA_PREFIX}*")):
        return False
    source, _, before = mark.read_text().partition(" ")
    return source == host and before not in ("", origin)


def begin(data: Path, base: str) -> tuple[Path, bool]:
    """Create the directory for the next replica. Return it, and whether it starts with the content of the replica `base`."""
    if data.name != DATA:
        raise CopyBroken(f"the engine keeps volumes in an unknown way: {data}")
    part, last = data.with_name(PARTIAL_REPLICA), data.with_name(REPLICA_PREFIX + base)
    remove(part)
    is_based = bool(base) and last.is_dir()
    if is_based:
        link_tree(last, part)
    else:
        part.mkdir()
    return part, is_based


def finish(
    data: Path, snapshot: str, host: str, origin: str, round: Round = Round(), storage: VolumeStorage | None = None
) -> None:
    """Record where the complete replica came from, then flush it, name it, and rotate the older ones.

    Setting older replicas aside takes a `storage` that knows the engine.
    """
    write_note(data.with_name(_SOURCE), f"{host} {origin}")
    procedures.finish_replica(
        storage or open_folder(data)[0],
        data.parent.name,
        snapshot,
        round.generation,
        base=round.base,
        date=round.date,
        snapshot_at=round.snapshot_at,
        keeps_generations=round.keeps_generations,
    )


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

    What the file system cannot keep by itself is written to `folder`. Raises `PauseTooLong` after `limit_s`.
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
                    raise PauseTooLong(f"{what}; XFS or btrfs helps")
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
    """Return the containers that were noted last."""
    try:
        return [str(one) for one in json.loads(record.read_bytes())]
    except (FileNotFoundError, ValueError):
        return []  # only a power loss tears the record, and that has ended the containers too
