"""Stores a Raft member's snapshots next to the log, each in its own file of encrypted chunks.

A separate thread writes the file in pieces and fsyncs each one. The snapshot takes effect only once the log database
records the file's number. The log can therefore be written concurrently, and the previous snapshot remains valid after
a crash. A reader keeps its file open, so it can finish even if the snapshot is replaced. Files that the database does
not reference are deleted.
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
from swarm.ports.storage.raft_log.errors import make_corruption_error
from swarm.ports.storage.seal import DecryptionError, Sealer
from swarm.raft.codec import BadMessage, decode_snapshot_meta, encode_snapshot_meta
from swarm.raft.messages import RaftSnapshot, SnapshotMeta

SNAPSHOT_CHUNKS_PER_STEP = 16
"""The number of chunks (1 MiB) written or read per step. This limits how much snapshot data the disk may have to write
before it can flush a batch of log entries.
"""
LENGTH_PREFIX_BYTES = 4
"""The size of the length prefix before each encrypted chunk."""
SNAPSHOT_FILE_PREFIX = "snapshot-"


@define
class OpenSnapshotFile:
    """A snapshot file that is open for reading, and the chunks read so far."""

    file: BinaryIO
    number: int
    count: int
    meta: SnapshotMeta
    chunks: list[bytes] = field(factory=list, repr=False)


class SnapshotFiles:
    """The snapshot files of one log, and which of them is current. Methods block and must not be called concurrently."""

    def __init__(self, log_path: Path, sealer: Sealer) -> None:
        self._log_path = log_path
        """The path of the log database. Errors about snapshots name this path, because their remedy applies to the
        whole directory.
        """
        self._sealer = sealer
        self.number = 0
        """The number of the current snapshot file, or 0 if there is none."""
        self._count = 0
        self.meta = SnapshotMeta()
        """The metadata of the latest durable snapshot. Its index is 0 if there is none."""

    def use_key(self, data_key: bytes, salt: bytes) -> None:
        """Encrypt new files with this key."""
        self._sealer = self._sealer.rotate_key(data_key, salt)

    # --- the current snapshot, as recorded in the log database -------------------------------------------------------
    def read_meta(self, db: sqlite3.Connection, sealer: Sealer) -> None:
        """Load the current snapshot's file number and metadata from the database."""
        self.number, self._count, self.meta = 0, 0, SnapshotMeta()
        row = db.execute("SELECT value FROM meta WHERE key = 'snapshot'").fetchone()
        if row is not None:
            try:
                self.number, self._count, meta = msgpack.unpackb(sealer.open(row[0], b"snapshot"))[:3]
                self.meta = decode_snapshot_meta(meta)
            except (DecryptionError, BadMessage, ValueError, TypeError) as error:
                text = f"the snapshot metadata is invalid: {error}"
                raise make_corruption_error(self._log_path, text, "the snapshot is lost") from None

    def write_snapshot_pointer(
        self, db: sqlite3.Connection, sealer: Sealer, snapshot: RaftSnapshot, number: int
    ) -> None:
        """Record a fully written file as the current snapshot, within the caller's transaction. Call
        `set_current_snapshot` after the commit.
        """
        plain = msgpack.packb((number, len(snapshot.chunks), encode_snapshot_meta(snapshot.meta)))
        db.execute("INSERT OR REPLACE INTO meta VALUES ('snapshot', ?)", (sealer.seal(plain, b"snapshot"),))

    def set_current_snapshot(self, snapshot: RaftSnapshot, number: int) -> None:
        """Update the in-memory state after the new snapshot pointer has been committed."""
        self.number, self._count, self.meta = number, len(snapshot.chunks), snapshot.meta

    # --- writing -----------------------------------------------------------------------------------------------------
    def pick_next_file_number(self) -> int:
        """Return the number for a new file, higher than any in use."""
        return 1 + max([self.number, *self._list_file_numbers()])

    def write_chunks(self, snapshot: RaftSnapshot, file_number: int, start: int) -> None:
        """Encrypt and durably append the next group of chunks, beginning at `start`. Raises `OSError`."""
        chunks = snapshot.chunks[start : start + SNAPSHOT_CHUNKS_PER_STEP]
        count = len(snapshot.chunks)
        self.append(
            file_number,
            (
                self._sealer.seal(chunk, _make_chunk_associated_data(file_number, chunk_index, snapshot.meta, count))
                for chunk_index, chunk in enumerate(chunks, start)
            ),
        )

    def append(self, file_number: int, records: Iterable[bytes]) -> None:
        """Append encrypted chunks. Both the data and the directory entry are durable on return. Raises `OSError`."""
        path = self._get_file_path(file_number)
        is_new = not path.exists()
        with open(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "wb") as file:
            for record in records:
                file.write(len(record).to_bytes(LENGTH_PREFIX_BYTES, "big") + record)
            file.flush()
            os.fdatasync(file.fileno())
        if is_new:
            sync_directory(str(self._log_path.parent))

    def remove_stale_files(self) -> None:
        """Delete all snapshot files except the current one."""
        for number in self._list_file_numbers():
            if number != self.number:
                self.discard(number)

    def discard(self, file_number: int) -> None:
        """Delete a snapshot file if it exists."""
        self._get_file_path(file_number).unlink(missing_ok=True)

    def erase(self) -> None:
        self.number = 0
        self.remove_stale_files()

    # --- reading -----------------------------------------------------------------------------------------------------
    def open_current_snapshot(self) -> OpenSnapshotFile | None:
        """Open the current snapshot file, or return None if there is no snapshot. Raises `LogDamaged`."""
        if not self.number:
            return None
        try:
            file = open(self._get_file_path(self.number), "rb")  # noqa: SIM115  # closed by whoever reads on
        except FileNotFoundError:
            text = (
                f"the file {self._get_file_path(self.number).name} of the snapshot at index {self.meta.index} is "
                "missing"
            )
            raise make_corruption_error(self._log_path, text, "the snapshot cannot be used") from None
        return OpenSnapshotFile(file, self.number, self._count, self.meta)

    def read_chunks(self, snapshot_file: OpenSnapshotFile) -> bool:
        """Read and verify the next group of chunks. Return True if more remain. Raises `LogDamaged`."""
        name = f"the snapshot at index {snapshot_file.meta.index}"
        for chunk_index in range(
            len(snapshot_file.chunks), min(len(snapshot_file.chunks) + SNAPSHOT_CHUNKS_PER_STEP, snapshot_file.count)
        ):
            length = int.from_bytes(snapshot_file.file.read(LENGTH_PREFIX_BYTES), "big")
            record = snapshot_file.file.read(length)
            if not length or len(record) < length:
                text = f"{name} has {chunk_index} of {snapshot_file.count} chunks"
                raise make_corruption_error(self._log_path, text, "the snapshot cannot be used")
            try:
                snapshot_file.chunks.append(
                    self._sealer.open(
                        record,
                        _make_chunk_associated_data(
                            snapshot_file.number, chunk_index, snapshot_file.meta, snapshot_file.count
                        ),
                    )
                )
            except DecryptionError as error:
                text = f"chunk {chunk_index} of {snapshot_file.count} of {name}: {error}"
                raise make_corruption_error(self._log_path, text, "the snapshot cannot be used") from None
        return len(snapshot_file.chunks) < snapshot_file.count

    def _list_file_numbers(self) -> list[int]:
        names = [
            path.name.removeprefix(SNAPSHOT_FILE_PREFIX)
            for path in self._log_path.parent.glob(f"{SNAPSHOT_FILE_PREFIX}*")
        ]
        return [int(name) for name in names if name.isdecimal()]

    def _get_file_path(self, file_number: int) -> Path:
        return self._log_path.with_name(f"{SNAPSHOT_FILE_PREFIX}{file_number}")


def _make_chunk_associated_data(file_number: int, chunk_index: int, meta: SnapshotMeta, chunk_count: int) -> bytes:
    return b"chunk %d.%d of %d of %d.%d" % (file_number, chunk_index, chunk_count, meta.index, meta.term)
