"""Turns staged data into the temporary volumes that a verification's task mounts, and deletes them.

A copy has a note with the ID of its staged data, and no marker, so the leader never records it as a volume. Only a
volume with that note is ever deleted here. Like those in `staging.py`, these procedures are idempotent, are safe to
interrupt after any step, and raise `VolumeError` or `OSError`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from swarm.model.backups.verification import build_copy_name
from swarm.ports.volumes.procedures import get_marker_name
from swarm.ports.volumes.storage import COPY_NOTE, DATA, STAGED_PREFIX, VolumeError, VolumeInUse, VolumeStorage

_DISCARDED = "_discarded"


def expose_copies(storage: VolumeStorage, staging_id: str, volumes: Iterable[str]) -> None:
    """Move the staged data of each of these new volumes to the path that containers mount."""
    for volume in volumes:
        with storage.lock(volume):
            if STAGED_PREFIX + staging_id not in storage.list_names(volume):
                raise VolumeError(f"the download was deleted from volume {volume}")
            if storage.is_directory(volume, DATA) and not storage.is_empty(volume, DATA):
                raise VolumeError(f"volume {volume} is not empty")
            storage.write_note(volume, COPY_NOTE, staging_id)
            storage.delete(volume, DATA)
            storage.rename(volume, STAGED_PREFIX + staging_id, volume, DATA)


def list_copies(storage: VolumeStorage) -> set[str]:
    """Return the staging IDs of the copies on this node."""
    return {staging_id for _, staging_id in _find_copies(storage)}


def discard_copies(storage: VolumeStorage, staging_id: str) -> None:
    """Delete the copies with this staging ID. Raises `VolumeInUse` while a container refers to one."""
    for volume in [volume for volume, found in _find_copies(storage) if found == staging_id]:
        if not storage.list_consumers(volume):
            # The engine would delete the files too, but may block its other volumes meanwhile.
            _empty_copy(storage, volume)
            storage.remove_volume(volume)
        if storage.find_volume(volume) is not None:
            raise VolumeInUse(f"a container still uses volume {volume}")


def _empty_copy(storage: VolumeStorage, volume: str) -> None:
    """Delete a copy's files. An empty directory takes their place, so that a scan finds the volume until it is gone."""
    storage.delete(volume, _DISCARDED)
    with storage.lock(volume), suppress(OSError):  # the disk may be full
        storage.rename(volume, DATA, volume, _DISCARDED)
        storage.create_directory(volume, DATA)
    storage.delete(volume, _DISCARDED)


def _find_copies(storage: VolumeStorage) -> Iterator[tuple[str, str]]:
    """Yield the name and the staging ID of each copy. A copy that a service has adopted has a marker, and is left out."""
    for volume in storage.list_volumes():
        if volume.is_opaque or build_copy_name("", "") not in volume.name:
            continue
        try:
            note, marker = (storage.read_note(volume.name, name) for name in (COPY_NOTE, get_marker_name(DATA)))
        except OSError:
            continue  # the volume was removed just now, or is reported as unreadable
        if note is not None and marker is None:
            yield volume.name, note.text
