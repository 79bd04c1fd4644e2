"""Names, checks and deletes the directories in which a node holds snapshots of its volumes for backups and exports.

A snapshot of a group is one directory in the folder of the group's first volume, with a subdirectory for each volume,
because restic needs a common parent. Its data always exists elsewhere too, so it has no marker, scans do not report it, and
`docker volume rm` may delete it. As in `procedures.py`, the simulator runs these functions unchanged.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from swarm.classes import frozen
from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.model.volumes.markers import Generation, VolumeMarker
from swarm.plan.volumes.disk_room import DiskState
from swarm.plan.volumes.node_rules import decode_marker
from swarm.ports.volumes.procedures import get_marker_name
from swarm.ports.volumes.storage import (
    COPY_NOTE,
    PARTIAL_STAGING_PREFIX,
    REPLICA_PREFIX,
    STAGED_PREFIX,
    Claim,
    ReplicaGone,
    VolumeError,
    VolumeStorage,
)

log = logging.getLogger("swarm.volumes")

BACKUP_SNAPSHOT = "_snapshot"
"""The primary node's copy for backups. It is kept as a cache, so that the next backup is incremental."""
REPLICA_LINKS = "_snapshot-replica"
"""The hard links to a replica, or to the data of unused volumes, which exist during their upload."""
PRIVATE_SNAPSHOT_PREFIX = "_snapshot-held-"
"""The prefix of a temporary copy for a single reader, such as an export. It is followed by the ID of the hold."""
USAGE_FILE = ".usage"
"""The file in a snapshot with the number of bytes and of inodes that deleting the snapshot would free."""
_EVICTED_SNAPSHOT = "_snapshot-evicted"
_UPLOAD_RECORD_PREFIX = "_uploaded-"
_REPOSITORY_DIGEST_DIGITS = 16


@frozen
class SnapshotSurvey:
    """The disk of a node's volumes, and the snapshots on it."""

    directory: Path = Path()
    disk: DiskState | None = None
    is_predictable: bool = False
    reclaimable: DiskUsage = NO_USAGE
    """What deleting all snapshots would free, including those in use."""
    has_idle_snapshots: bool = False
    is_changing: bool = False
    """Whether a backup, an export, a restore or an import is using space temporarily."""


def get_upload_record_name(repository: str) -> str:
    """Return the name of the file that describes this node's last upload of a replica to a repository."""
    return _UPLOAD_RECORD_PREFIX + sha256(repository.encode()).hexdigest()[:_REPOSITORY_DIGEST_DIGITS]


def list_unneeded_snapshots(
    storage: VolumeStorage, kept: Collection[str], uploading: Collection[str]
) -> list[tuple[str, str]]:
    """Return the snapshot directories that no backup needs, as sorted pairs of a volume and a name.

    The volumes in `kept` keep their `BACKUP_SNAPSHOT`, and those in `uploading` also their `REPLICA_LINKS`. All private
    snapshots are listed, because only the transfer process knows which of them are held.
    """
    unneeded: set[tuple[str, str]] = set()
    for volume, names in _list_folders(storage):
        needed = {BACKUP_SNAPSHOT} if volume in kept else set()
        if volume in uploading:
            needed = {BACKUP_SNAPSHOT, REPLICA_LINKS}
        unneeded.update((volume, name) for name in names - needed if name.startswith(BACKUP_SNAPSHOT))
    return sorted(unneeded)


def delete_snapshot(storage: VolumeStorage, volume: str, name: str) -> None:
    """Delete a snapshot directory, if it exists. A crash may leave a part of it, which is never mistaken for a snapshot."""
    engine_volume = storage.find_volume(volume)
    if engine_volume is not None and not engine_volume.is_opaque:
        storage.delete(volume, name)


def survey_snapshots(storage: VolumeStorage) -> SnapshotSurvey:
    """Measure the disk of the volumes, without walking any tree. A node without volumes has no disk to measure."""
    directory, reclaimable, has_idle_snapshots, is_changing = None, NO_USAGE, False, False
    for volume, names in _list_folders(storage):
        directory = _locate_folder(storage, volume).parent
        for name in names:
            if name.startswith(BACKUP_SNAPSHOT):
                reclaimable += _read_usage(storage, volume, name)
            if name in (BACKUP_SNAPSHOT, _EVICTED_SNAPSHOT) and not storage.is_claimed(_locate_folder(storage, volume)):
                has_idle_snapshots = True
            elif name.startswith((BACKUP_SNAPSHOT, PARTIAL_STAGING_PREFIX, STAGED_PREFIX, COPY_NOTE)):
                is_changing = True
    if directory is None:
        return SnapshotSurvey()
    disk, is_predictable = storage.measure_disk(directory), storage.is_space_predictable(directory)
    return SnapshotSurvey(directory, disk, is_predictable, reclaimable, has_idle_snapshots, is_changing)


def claim_snapshot(storage: VolumeStorage, volume: str) -> Claim | None:
    """Protect a volume's `BACKUP_SNAPSHOT` from `evict_idle_snapshots`. Return None if the volume has no folder here."""
    engine_volume = storage.find_volume(volume)
    if engine_volume is None or engine_volume.is_opaque:
        return None
    with storage.lock(volume):
        return storage.claim(_locate_folder(storage, volume))


def evict_idle_snapshots(storage: VolumeStorage) -> bool:
    """Delete each `BACKUP_SNAPSHOT` that no backup has claimed, and return whether there was one."""
    evicted = []
    for volume, names in _list_folders(storage):
        if names.isdisjoint((BACKUP_SNAPSHOT, _EVICTED_SNAPSHOT)):
            continue
        with suppress(FileNotFoundError):  # the volume was just removed
            storage.delete(volume, _EVICTED_SNAPSHOT)
            if _detach_idle_snapshot(storage, volume) or _EVICTED_SNAPSHOT in names:
                evicted.append(volume)
                storage.delete(volume, _EVICTED_SNAPSHOT)
    if evicted:
        log.info("deleted the backup snapshots of %s to free disk space", ", ".join(evicted))
        storage.flush(evicted[0])  # file systems reuse freed blocks only after a commit
    return bool(evicted)


def _detach_idle_snapshot(storage: VolumeStorage, volume: str) -> bool:
    """Rename an unclaimed snapshot, so that its deletion does not hold the lock for which tasks wait."""
    with storage.lock(volume):
        if storage.is_claimed(_locate_folder(storage, volume)) or BACKUP_SNAPSHOT not in storage.list_names(volume):
            return False
        try:
            storage.rename(volume, BACKUP_SNAPSHOT, volume, _EVICTED_SNAPSHOT)
        except OSError:  # on XFS and btrfs, even a rename needs free space
            storage.delete(volume, BACKUP_SNAPSHOT)
    return True


def _list_folders(storage: VolumeStorage) -> Iterator[tuple[str, set[str]]]:
    """Yield each volume whose files are accessible, with the names in its folder."""
    for volume in storage.list_volumes():
        try:
            names = None if volume.is_opaque else storage.list_names(volume.name)
        except OSError:
            continue  # the volume was just removed, or its disk has failed
        if names is not None:
            yield volume.name, names


def _locate_folder(storage: VolumeStorage, volume: str) -> Path:
    return storage.locate(volume, BACKUP_SNAPSHOT).parent


def _read_usage(storage: VolumeStorage, volume: str, name: str) -> DiskUsage:
    note = storage.read_note(volume, f"{name}/{USAGE_FILE}")
    numbers = [] if note is None else [int(word) for word in note.text.split() if word.isdecimal()]
    return DiskUsage(*numbers) if len(numbers) == 2 else NO_USAGE


def link_replica(
    storage: VolumeStorage, volume: str, snapshot: str, generation: Generation | None, link: Callable[[Path], None]
) -> VolumeMarker:
    """Check a replica's marker, and call `link` with the replica's path while no other procedure can remove the replica.

    Return the marker. Raises `VolumeError` if the replica is missing, or does not belong to `generation`.
    """
    name = REPLICA_PREFIX + snapshot
    if storage.find_volume(volume) is None:
        raise _make_replica_gone_error(volume)
    with storage.lock(volume):
        note = storage.read_note(volume, get_marker_name(name))
        if note is None or name not in storage.list_names(volume):
            raise _make_replica_gone_error(volume)
        stored = decode_marker(note.text)
        if stored.marker.snapshot != snapshot or (generation is not None and stored.token != generation.token):
            raise VolumeError(f"the replica of volume {volume} is not the generation that the managers expect")
        link(storage.locate(volume, name))
    return stored.marker


def _make_replica_gone_error(volume: str) -> ReplicaGone:
    return ReplicaGone(f"the replica of volume {volume} was deleted or replaced before its upload began")
