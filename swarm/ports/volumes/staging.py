"""Stages data from outside of the cluster, such as a backup or an archive, beside the volumes that it will replace.

    prepare_staging   creates `_staging-ID`, in which the caller writes one subdirectory for each volume
    commit_staging    flushes the subdirectories, and renames each to `_staged-ID` in its own volume's folder
    procedures.promote, with `PromotionSource.STAGED`, makes `_staged-ID` the primary directory

A directory named `_staged-ID` is always complete and flushed. It has no marker and is not reported to the leader, so it
is never mistaken for the volume's data. Like the procedures in `procedures.py`, these are idempotent, are safe to
interrupt after any step, and raise `VolumeError` or `OSError`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from swarm.model.volumes.markers import DirectoryRole
from swarm.ports.volumes import procedures
from swarm.ports.volumes.storage import PARTIAL_STAGING_PREFIX, STAGED_PREFIX, VolumeError, VolumeStorage

_CREATED_NOTE = "_created-for-staging"
"""The note in a volume that was created only to hold staged data. The volume is removed if that data is discarded."""
_STAGING_ID_PATTERN = re.compile(r"[A-Za-z0-9_-]{1,100}")
_MIB = 1 << 20


def prepare_staging(storage: VolumeStorage, staging_id: str, volumes: Sequence[str], size_bytes: int = 0) -> Path:
    """Return an empty directory for the data of `volumes`, creating those volumes that the engine does not have.

    The leftovers of an earlier attempt with this ID are deleted. Raises `VolumeError` if `size_bytes` cannot fit.
    """
    if not _STAGING_ID_PATTERN.fullmatch(staging_id):
        raise VolumeError(f"{staging_id!r} is not a valid ID for staged data")
    first, name = min(volumes), PARTIAL_STAGING_PREFIX + staging_id
    for volume in volumes:
        is_new = storage.find_volume(volume) is None
        if is_new:
            storage.create_volume(volume, {})
        procedures.check_modifiable(storage, volume)
        if is_new:
            storage.write_note(volume, _CREATED_NOTE, "")
        _delete_staged_data(storage, volume, staging_id)
        # Every volume gets the directory, although only one is filled, so that `discard_staging` finds them all.
        with storage.lock(volume):
            storage.create_directory(volume, name)
    free_bytes = storage.read_free_bytes(first)
    if free_bytes is not None and size_bytes > free_bytes:
        raise VolumeError(
            f"the data of volume {', '.join(volumes)} needs {-(-size_bytes // _MIB)} MiB, but the node has only "
            f"{free_bytes // _MIB} MiB free; free some disk space, or choose another node with --node"
        )
    return storage.locate(first, name)


def commit_staging(storage: VolumeStorage, staging_id: str, sources: Mapping[str, str]) -> None:
    """Make the data in the directory that `prepare_staging` returned available for a promotion.

    `sources` maps each of the prepared volumes to the subdirectory that holds its data. Other subdirectories are deleted.
    """
    partial, staged = PARTIAL_STAGING_PREFIX + staging_id, STAGED_PREFIX + staging_id
    holder = min(sources)
    pending = [volume for volume in sources if staged not in storage.list_names(volume)]
    storage.flush(holder)
    for volume in pending:
        if not storage.is_directory(holder, f"{partial}/{sources[volume]}"):
            raise VolumeError(f"the new data has no directory {sources[volume]} for volume {volume}")
    for volume in pending:
        with storage.lock(volume):
            storage.rename(holder, f"{partial}/{sources[volume]}", volume, staged)
    for volume in sources:
        storage.delete(volume, partial)


def is_staged(storage: VolumeStorage, staging_id: str, volumes: Collection[str]) -> bool:
    """Return whether every one of the volumes has committed data with this ID."""
    found = [storage.find_volume(volume) for volume in volumes]
    return all(
        volume is not None and not volume.is_opaque and STAGED_PREFIX + staging_id in storage.list_names(volume.name)
        for volume in found
    )


def find_untracked_volume(storage: VolumeStorage, volumes: Collection[str]) -> str:
    """Return the first of the volumes that has data without a marker, or an empty string if none has."""
    directories = procedures.scan(storage, volumes=volumes)
    untracked = [entry for entry in directories if entry.marker.role is DirectoryRole.UNMARKED and not entry.is_empty]
    return untracked[0].volume if untracked else ""


def list_stagings(storage: VolumeStorage) -> set[str]:
    """Return the IDs of all staged data on this node, whether it is complete or not."""
    return {staging_id for _, staging_id in _find_stagings(storage)}


def discard_staging(storage: VolumeStorage, staging_id: str) -> None:
    """Delete the staged data with this ID, and the volumes that were created only for it.

    The caller must know that no promotion refers to the data.
    """
    for volume in sorted({volume for volume, found in _find_stagings(storage) if found == staging_id}):
        _delete_staged_data(storage, volume, staging_id)
        if storage.read_note(volume, _CREATED_NOTE) is not None:
            procedures.remove_if_vacant(storage, volume)


def _find_stagings(storage: VolumeStorage) -> Iterator[tuple[str, str]]:
    """Yield the volume and the ID of each staging directory."""
    for volume in storage.list_volumes():
        try:
            names = set() if volume.is_opaque else storage.list_names(volume.name)
        except OSError:
            continue  # the volume was removed just now, or is reported as unreadable
        for name in names:
            if name.startswith((PARTIAL_STAGING_PREFIX, STAGED_PREFIX)):
                yield volume.name, name.partition("-")[2]


def _delete_staged_data(storage: VolumeStorage, volume: str, staging_id: str) -> None:
    partial, staged = PARTIAL_STAGING_PREFIX + staging_id, STAGED_PREFIX + staging_id
    storage.delete(volume, partial)
    # Rename the directory first, so that a crash never leaves partial data under a `_staged-` name.
    with storage.lock(volume):
        if staged in storage.list_names(volume):
            storage.rename(volume, staged, volume, partial)
    storage.delete(volume, partial)
