"""Manages the files of a replication round: the partial replica, the record of its source, and the snapshot that the
source holds.

An engine keeps the data of volume `pgdata` in `volumes/pgdata/_data`. A replica is `volumes/pgdata/_copy-SNAPSHOT`, and
gets that name only when it is complete. So `docker volume rm` deletes it with the volume, and no container ever sees
it. `procedures.py` names, rotates and promotes replicas.
"""

from __future__ import annotations

import json
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from attrs import define, field

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant
from swarm.model.volumes.markers import Generation
from swarm.ports.storage import disk
from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import open_folder_storage, write_note
from swarm.ports.volumes.disk_reserve import DiskReserve
from swarm.ports.volumes.storage import DATA, PARTIAL_REPLICA, REPLICA_PREFIX, VolumeStorage
from swarm.ports.volumes.tree_copy import CHUNK_BYTES, TreeCopyError, TreeSender
from swarm.ports.volumes.tree_files import link_tree, remove

SPOOL_UNCHECKED_BYTES = 1 << 20
"""The size of a spool that may use the disk's reserve, so that a quiet volume on a nearly full disk is still copied."""
MANY_FILES_MIN = 1000
"""The number of files below which a long pause is never blamed on their number."""
_ORIGIN_NOTE = "_origin"
"""The name of the note that holds a random id for this incarnation of the volume. It is deleted with the volume, so a
re-created volume gets a new id.
"""
_SOURCE_NOTE = "_source"
"""The name of the note (metadata file) that records which host the last replica came from, and the volume's origin ID
on that host.
"""


class PauseTooLong(TreeCopyError):
    """A replication round failed because it paused the containers for too long. An immediate retry would pause them again."""


class TooManyFiles(PauseTooLong):
    """Most of an abandoned pause was spent on checking unchanged files, so neither fewer writes nor reflinks would help."""

    def __init__(self, count: int, limit_s: float) -> None:
        super().__init__(
            f"{count:,} files are too many to check for changes within {limit_s:g} s; reduce the node's load, pack files "
            "that no longer change into archives, or move some to a volume that another service uses"
        )


@frozen
class ReplicationRoundParameters:
    """The parameters of a replication round for one volume. The defaults apply to a leader that does not track generations."""

    generation: Generation | None = None
    base: str = ""
    date: str = ""
    snapshot_at: Instant = NEVER
    keeps_generations: bool = False


def allow_path_replacement(data_dir: Path, transfer_token: str = "") -> None:
    """Call `procedures.allow_replacement` for the volume whose data directory is `data_dir`."""
    procedures.allow_replacement(*open_folder_storage(data_dir), transfer_token)


def ensure_origin_id(data_dir: Path, new_id: str) -> str:
    """Return the ID that distinguishes this volume from earlier or later volumes of the same name on this node. If the
    volume has no ID yet, store and return `new_id`.
    """
    mark = data_dir.with_name(_ORIGIN_NOTE)
    try:
        if not mark.exists():
            write_note(mark, new_id)
    except OSError:
        return ""  # a full disk must not prevent replication
    return mark.read_text()


def has_replica_of_other_origin(data_dir: Path, host: str, origin: str) -> bool:
    """Return True if a local replica came from an earlier volume of the same name on `host`, rather than from the
    volume whose origin ID is `origin`.
    """
    mark = data_dir.with_name(_SOURCE_NOTE)
    if not mark.exists() or not any(data_dir.parent.glob(f"{REPLICA_PREFIX}*")):
        return False
    source, _, before = mark.read_text().partition(" ")
    return source == host and before not in ("", origin)


def create_partial_replica(data_dir: Path, base_snapshot: str) -> tuple[Path, bool]:
    """Create the directory for the next replica. Return the directory, and a flag that is True if it was prefilled with
    the content of the replica `base_snapshot`.
    """
    if data_dir.name != DATA:
        raise TreeCopyError(f"the engine uses an unsupported volume layout: {data_dir}")
    part, last = data_dir.with_name(PARTIAL_REPLICA), data_dir.with_name(REPLICA_PREFIX + base_snapshot)
    remove(part)
    is_based = bool(base_snapshot) and last.is_dir()
    if is_based:
        link_tree(last, part)
    else:
        part.mkdir()
    return part, is_based


def commit_replica(
    data_dir: Path,
    snapshot: str,
    host: str,
    origin: str,
    parameters: ReplicationRoundParameters = ReplicationRoundParameters(),  # noqa: B008  # it is immutable
    storage: VolumeStorage | None = None,
) -> None:
    """Finish a fully received replica: record its source, flush it to disk, give it its final name, and rotate the
    older replicas.

    Quarantining older replicas requires a `storage` that is connected to the engine.
    """
    write_note(data_dir.with_name(_SOURCE_NOTE), f"{host} {origin}")
    procedures.finish_replica(
        storage or open_folder_storage(data_dir)[0],
        data_dir.parent.name,
        snapshot,
        parameters.generation,
        base=parameters.base,
        quarantine_date=parameters.date,
        snapshot_at=parameters.snapshot_at,
        keeps_generations=parameters.keeps_generations,
    )


@define
class HeldSnapshot:
    """A copy pass that was captured at one point in time and is waiting to be sent. Once it is captured, the source
    files may be modified again.
    """

    _spool: IO[bytes] = field(repr=False)
    _rest: Generator[bytes, None, None] = field(repr=False)

    def generate_chunks(self) -> Iterator[bytes]:
        """Yield the chunks of the pass. This can be done only once."""
        try:
            while data := self._spool.read(CHUNK_BYTES):
                yield data
            yield from self._rest
        finally:
            self.close()

    def close(self) -> None:
        """Release the spool file and the reflinked files."""
        self._spool.close()
        self._rest.close()


def capture_snapshots(senders: Iterable[TreeSender], folder: Path, limit_s: float) -> list[HeldSnapshot]:
    """Capture the changes in each sender's directory since its last copy pass. The directories must not be modified
    until this function returns.

    Data that the file system cannot preserve with reflinks is spooled to `folder`. Raises `PauseTooLong` or its subclass
    `TooManyFiles` after `limit_s` seconds.
    """
    senders, snapshots, reserve = list(senders), list[HeldSnapshot](), DiskReserve(folder)
    started_at, file_count = time.monotonic(), sum(sender.file_count for sender in senders)
    try:
        for sender in senders:
            spool: IO[bytes] = TemporaryFile(dir=folder)  # noqa: SIM115 - `HeldSnapshot` closes it
            rest = sender.generate_chunks(sender.number, is_snapshot=True)
            snapshots.append(HeldSnapshot(spool, rest))
            # An empty chunk marks the point from which the rest of the pass no longer depends on the live files.
            while part := next(rest):
                spool.write(part)
                if spool.tell() > SPOOL_UNCHECKED_BYTES:
                    reserve.check()
                if (elapsed_s := time.monotonic() - started_at) > limit_s:
                    rest.close()  # this adds the file that is being read to `reading_s`
                    reading_s = sum(started.reading_s for started in senders[: len(snapshots)])
                    raise _explain_long_pause(limit_s, elapsed_s, reading_s, file_count)
            spool.seek(0)
    except BaseException:
        discard_snapshots(snapshots)
        raise
    return snapshots


def _explain_long_pause(limit_s: float, elapsed_s: float, reading_s: float, file_count: int) -> PauseTooLong:
    """Return the error that names what took most of the time."""
    if file_count >= MANY_FILES_MIN and reading_s < elapsed_s / 2:
        return TooManyFiles(file_count, limit_s)
    return PauseTooLong(
        f"so much data has changed that a snapshot would pause the containers for more than {limit_s:g} s; "
        "store the volume on XFS or btrfs to shorten the pause"
    )


def discard_snapshots(snapshots: Iterable[HeldSnapshot]) -> None:
    """Release snapshots that will not be sent."""
    for snapshot in snapshots:
        snapshot.close()


def record_paused_containers(record: Path, containers: Sequence[str]) -> None:
    """Persist the list of paused containers, so that the next process can unpause them if this one is killed."""
    if containers:
        disk.replace_bytes(str(record), json.dumps(containers).encode(), is_durable=False)
    else:
        record.unlink(missing_ok=True)


def read_paused_containers(record: Path) -> list[str]:
    """Return the most recently recorded list of paused containers."""
    try:
        return [str(container) for container in json.loads(record.read_bytes())]
    except (FileNotFoundError, ValueError):
        return []  # only a power loss corrupts the record, and that has stopped the containers too
