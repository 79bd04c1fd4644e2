"""Stores a Raft member's snapshots beside the log, each as sealed chunks in a file of its own.

A separate thread writes a file in pieces and flushes each. The snapshot counts only once the log's database has the
file's number. So the log can be written at the same time, and after a crash the previous snapshot still counts. A
reader keeps its file open, so it can finish after the file was replaced. Files whose number is not in the database are
removed.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

import msgpack
from attrs import define, field

from swarm.ports.storage.disk import sync_directory
from swarm.ports.storage.raft_log.errors import damaged
from swarm.ports.storage.seal import SealBroken, Sealer
from swarm.raft.codec import BadMessage, decode_meta, encode_meta
from swarm.raft.messages import RaftSnapshot, SnapshotMeta

PIECE_CHUNKS = 16
"""1 MiB: the most that the disk may have to write before it can flush a batch of entries."""
LENGTH_BYTES = 4
"""Size of the length before each sealed chunk."""
PREFIX = "snapshot-"


@define
class Reading:
    """A snapshot's file that is being read, with the chunks read so far."""

    file: BinaryIO
    number: int
    count: int
    meta: SnapshotMeta
    chunks: list[bytes] = field(factory=list, repr=False)


class SnapshotFiles:
    """The files, and which of them holds the newest snapshot. Methods block, and must not be called concurrently."""

    def __init__(self, log_path: Path, sealer: Sealer) -> None:
        self._log_path = log_path
        """Named in errors, since the remedy concerns the whole directory."""
        self._sealer = sealer
        self.number = 0
        """The number of the newest snapshot's file; 0 when there is none."""
        self._count = 0
        self.meta = SnapshotMeta()
        """Describes the newest durable snapshot; index 0 when there is none."""

    def use_key(self, data_key: bytes, salt: bytes) -> None:
        """Seal new files with this key."""
        self._sealer = self._sealer.replaced_by(data_key, salt)

    # --- which is the newest: in the log's database ------------------------------------------------------------------
    def read_meta(self, db: sqlite3.Connection, sealer: Sealer) -> None:
        """Read from the database which snapshot is the newest."""
        self.number, self._count, self.meta = 0, 0, SnapshotMeta()
        found = db.execute("SELECT value FROM meta WHERE key = 'snapshot'").fetchone()
        if found is not None:
            try:
                self.number, self._count, meta = msgpack.unpackb(sealer.open(found[0], b"snapshot"))[:3]
                self.meta = decode_meta(meta)
            except (SealBroken, BadMessage, ValueError, TypeError) as error:
                text = f"the description of its snapshot: {error}"
                raise damaged(self._log_path, text, "the snapshot is lost") from None

    def point_to(self, db: sqlite3.Connection, sealer: Sealer, snapshot: RaftSnapshot, number: int) -> None:
        """Make a complete file the newest snapshot, within the caller's transaction. Call `took_effect` after the
        commit."""
        plain = msgpack.packb((number, len(snapshot.chunks), encode_meta(snapshot.meta)))
        db.execute("INSERT OR REPLACE INTO meta VALUES ('snapshot', ?)", (sealer.seal(plain, b"snapshot"),))

    def took_effect(self, snapshot: RaftSnapshot, number: int) -> None:
        """Note that the new description is durable."""
        self.number, self._count, self.meta = number, len(snapshot.chunks), snapshot.meta

    # --- writing -----------------------------------------------------------------------------------------------------
    def begin(self) -> int:
        """The number for a new file, larger than any in use."""
        return 1 + max([self.number, *self._numbers()])

    def add(self, snapshot: RaftSnapshot, number: int, start: int) -> None:
        """Append the next chunks from `start` on. They are durable on return. Raises `OSError`."""
        chunks = snapshot.chunks[start : start + PIECE_CHUNKS]
        count = len(snapshot.chunks)
        self.append(
            number,
            (
                self._sealer.seal(chunk, _place(number, at, snapshot.meta, count))
                for at, chunk in enumerate(chunks, start)
            ),
        )

    def append(self, number: int, records: Iterable[bytes]) -> None:
        """Append sealed chunks. They and the file's name are durable on return. Raises `OSError`."""
        path = self._path(number)
        is_new = not path.exists()
        with open(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "wb") as file:
            for record in records:
                file.write(len(record).to_bytes(LENGTH_BYTES, "big") + record)
            file.flush()
            os.fdatasync(file.fileno())
        if is_new:
            sync_directory(str(self._log_path.parent))

    def sweep(self) -> None:
        """Remove all files except that of the newest snapshot."""
        for number in self._numbers():
            if number != self.number:
                self.discard(number)

    def discard(self, number: int) -> None:
        """Remove a file, if it exists."""
        self._path(number).unlink(missing_ok=True)

    def erase(self) -> None:
        self.number = 0
        self.sweep()

    # --- reading -----------------------------------------------------------------------------------------------------
    def read(self) -> Reading | None:
        """The newest snapshot's file, opened; None when there is none. Raises `LogDamaged`."""
        if not self.number:
            return None
        try:
            file = open(self._path(self.number), "rb")  # noqa: SIM115  # closed by whoever reads on
        except FileNotFoundError:
            text = f"the snapshot of index {self.meta.index} has lost its file {self._path(self.number).name}"
            raise damaged(self._log_path, text, "it cannot be used") from None
        return Reading(file, self.number, self._count, self.meta)

    def read_on(self, reading: Reading) -> bool:
        """Read and check some more chunks. Returns whether there are more. Raises `LogDamaged`."""
        name = f"the snapshot of index {reading.meta.index}"
        for at in range(len(reading.chunks), min(len(reading.chunks) + PIECE_CHUNKS, reading.count)):
            length = int.from_bytes(reading.file.read(LENGTH_BYTES), "big")
            record = reading.file.read(length)
            if not length or len(record) < length:
                text = f"{name} has {at} of {reading.count} chunks"
                raise damaged(self._log_path, text, "it cannot be used")
            try:
                reading.chunks.append(
                    self._sealer.open(record, _place(reading.number, at, reading.meta, reading.count))
                )
            except SealBroken as error:
                text = f"chunk {at} of {reading.count} of {name}: {error}"
                raise damaged(self._log_path, text, "the snapshot cannot be used") from None
        return len(reading.chunks) < reading.count

    def _numbers(self) -> list[int]:
        names = [path.name.removeprefix(PREFIX) for path in self._log_path.parent.glob(f"{PREFIX}*")]
        return [int(name) for name in names if name.isdecimal()]

    def _path(self, number: int) -> Path:
        return self._log_path.with_name(f"{PREFIX}{number}")


def _place(number: int, at: int, meta: SnapshotMeta, count: int) -> bytes:
    return b"chunk %d.%d of %d of %d.%d" % (number, at, count, meta.index, meta.term)
