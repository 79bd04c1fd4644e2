"""Names, checks and deletes the directories in which a node holds snapshots of its volumes for backups and exports.

A snapshot of a group is one directory in the folder of the group's first volume, with a subdirectory for each volume,
because restic needs a common parent. Its data always exists elsewhere too, so it has no marker, scans do not report it, and
`docker volume rm` may delete it. As in `procedures.py`, the simulator runs these functions unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from swarm.model.volumes.markers import Generation, VolumeMarker
from swarm.plan.volumes.node_rules import decode_marker
from swarm.ports.volumes.procedures import get_marker_name
from swarm.ports.volumes.storage import REPLICA_PREFIX, ReplicaGone, VolumeError, VolumeStorage

BACKUP_SNAPSHOT = "_snapshot"
"""The primary node's copy for backups. It is kept, so that the next backup is incremental. Only backup jobs change it."""
REPLICA_LINKS = "_snapshot-replica"
"""The hard links to a replica, which exist while the replica is uploaded."""
PRIVATE_SNAPSHOT_PREFIX = "_snapshot-held-"
"""The prefix of a temporary copy for a single reader, such as an export. It is followed by the ID of the hold."""
_UPLOAD_RECORD_PREFIX = "_uploaded-"
_REPOSITORY_DIGEST_DIGITS = 16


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
    for volume in storage.list_volumes():
        if volume.is_opaque:
            continue
        needed = {BACKUP_SNAPSHOT} if volume.name in kept else set()
        if volume.name in uploading:
            needed = {BACKUP_SNAPSHOT, REPLICA_LINKS}
        with suppress(OSError):  # the volume was just removed, or its disk has failed
            names = {name.partition("/")[0] for name in storage.list_names(volume.name)} - needed
            unneeded.update((volume.name, name) for name in names if name.startswith(BACKUP_SNAPSHOT))
    return sorted(unneeded)


def delete_snapshot(storage: VolumeStorage, volume: str, name: str) -> None:
    """Delete a snapshot directory, if it exists. A crash may leave a part of it, which is never mistaken for a snapshot."""
    engine_volume = storage.find_volume(volume)
    if engine_volume is not None and not engine_volume.is_opaque:
        storage.delete(volume, name)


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
