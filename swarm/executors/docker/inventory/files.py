"""Stores a node's ledger on disk. Every method blocks.

The ledger is a file in the node's state. `swarm leave` and a restore erase that state, so each anonymous volume also
has a note beside its data that says whose it is. A failed write is only logged: a full disk must not keep containers
from being removed, and a volume without a record stays in the engine.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from swarm.classes import frozen
from swarm.model.codec import plain
from swarm.model.volumes.inventory import DataMount
from swarm.plan.volumes.ledger import LedgerEntry
from swarm.ports.storage import disk

log = logging.getLogger("swarm.docker")

T = TypeVar("T")

LEDGER_FILE = "data-mounts"
OWNER_FILE = "_swarm-owner"


@frozen
class OwnerNote:
    """The content of `OWNER_FILE`."""

    cluster_id: str
    state: str
    """The directory that exists for as long as the state of the volume's node does."""
    mount: DataMount


class LedgerFiles:
    """The files of one node. `directories` are the data directories of the engine's plain volumes, by name."""

    def __init__(self, state: str, cluster_id: str) -> None:
        self._state = state
        self._cluster_id = cluster_id
        self._saved: tuple[LedgerEntry, ...] = ()
        self._noted: set[DataMount] = set()

    def load(self) -> tuple[LedgerEntry, ...]:
        self._saved = _read(Path(self._state, LEDGER_FILE), tuple[LedgerEntry, ...]) or ()
        return self._saved

    def adopt(self, directories: Mapping[str, str]) -> list[DataMount]:
        """Return the noted volumes of this cluster, except those of another node that still exists on this host."""
        mounts = [
            note.mount
            for name, directory in directories.items()
            if (note := _read(Path(directory).with_name(OWNER_FILE), OwnerNote)) is not None
            and (note.cluster_id, note.mount.source) == (self._cluster_id, name)
            and (note.state == self._state or not disk.is_directory(note.state))
        ]
        if mounts:
            with suppress(OSError):  # `save` logs the problem
                disk.make_directory(self._state)  # otherwise, the node's first container creates it
        return mounts

    def save(self, entries: tuple[LedgerEntry, ...], directories: Mapping[str, str]) -> None:
        """Write whatever has changed since the last call."""
        mounts = {entry.mount for entry in entries if entry.mount.is_anonymous}
        self._noted &= mounts
        for mount in mounts - self._noted:
            if disk.can_enter_directory(directory := directories.get(mount.source, "")):
                note = plain.dumps(OwnerNote(self._cluster_id, self._state, mount), OwnerNote)
                if _write(Path(directory).with_name(OWNER_FILE), note):
                    self._noted.add(mount)
        if entries != self._saved and _write(
            Path(self._state, LEDGER_FILE), plain.dumps(entries, tuple[LedgerEntry, ...])
        ):
            self._saved = entries


def _read(path: Path, cls: type[T]) -> T | None:
    try:
        return plain.loads(disk.read_bytes(str(path)), cls)
    except (FileNotFoundError, PermissionError):
        return None
    except (OSError, plain.CodecError) as error:
        log.warning("cannot read %s: %s", path, error)
        return None


def _write(path: Path, data: bytes) -> bool:
    """Replace a file atomically and durably, and return whether that succeeded."""
    try:
        disk.replace_bytes(str(path), data, mode=0o644)
    except OSError as error:
        log.warning("cannot write %s: %s", path, error)
        return False
    return True
