"""Tells this cluster's snapshots from those of other writers. Pure.

A recovered twin, an old server that boots again and a cloned machine all have the cluster's ID and credentials. So each
snapshot is tagged with two more IDs:

- The *writer* ID, which every restore and recovery renews. The former writers are the cluster's predecessors, and their
  snapshots are its own up to the time at which they were replaced.
- The *upload* ID, which is that of the backup operation. It exposes a cluster that has the same writer ID: a clone, or
  the other side of a `--force-new-cluster`.

Snapshots of earlier releases have neither tag. They are never evidence of another writer, except that those of the
cluster's state name their cluster.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise

from attrs import evolve

from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.cluster import BackupWriter, Cluster
from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import strip_digits

CLUSTER_TAG = "cluster"
"""The snapshot tag that holds the cluster's ID, in the `cluster` repository."""
WRITER_TAG = "writer"
UPLOAD_TAG = "upload"
LINEAGE_TAG = "lineage"
"""The snapshot tag that holds `Backup.lineages`, separated by spaces."""
MEMBER_TAG = "member"
"""The snapshot tag that holds `Backup.member_volumes`, separated by spaces."""
IN_PLACE_TAG = "in-place"
"""The tag of a snapshot that was read from the volumes' own files. Only its node can tell that they stayed unchanged."""
WRITERS_MAX = 16
"""The number of writer IDs that a cluster remembers, besides its first."""
UPLOADS_MAX = 32
"""The number of upload IDs that a repository remembers. A sync follows each upload, so only the last is usually needed."""
UPLOAD_MAX_S = 86400.0
"""Seconds by which a clone's new snapshot may be older than the previous look at the repository."""
ID_LENGTH_MAX = 64
"""The length to which an ID in a tag is cut. Any node that has written to a repository can choose its tags."""


def records_origins(view: StoreView) -> bool:
    """Return whether every manager can store where backups come from, and which of them are damaged."""
    return view.versions.supports(Feature.BACKUP_ORIGINS)


def list_writers(view: StoreView) -> tuple[BackupWriter, ...]:
    """Return the cluster's current writer, followed by its predecessors."""
    assert view.cluster is not None, "a cluster with backups has been created"
    return (*view.cluster.backup_writers, BackupWriter(view.cluster.id))


def renew_writer(cluster: Cluster, id: str, now: Instant) -> Cluster:
    """Return a restored cluster with a new writer ID."""
    return evolve(cluster, backup_writers=(BackupWriter(id, now), *cluster.backup_writers)[:WRITERS_MAX])


def find_sole_writer_time(view: StoreView, target: BackupTarget) -> Instant:
    """Return the time since which no other cluster is meant to write to the target."""
    return max(list_writers(view)[0].since, target.created_at, target.taken_over_at)


def build_origin_tags(view: StoreView, operation: BackupOperation) -> dict[str, str]:
    """Return the tags that identify the snapshot of a backup operation."""
    if not records_origins(view):
        return {}
    tags = {WRITER_TAG: list_writers(view)[0].id, UPLOAD_TAG: operation.id, LINEAGE_TAG: " ".join(operation.lineages)}
    tags[MEMBER_TAG] = " ".join(operation.member_volumes)
    return {name: value for name, value in tags.items() if value}


def get_snapshot_writer(tags: Mapping[str, str]) -> str:
    """Return the ID of a snapshot's writer, or an empty string if its tags do not tell."""
    return (tags.get(WRITER_TAG) or tags.get(CLUSTER_TAG, ""))[:ID_LENGTH_MAX]


def record_origin(
    view: StoreView, target: BackupTarget, repository: BackupRepository, backup: Backup, tags: Mapping[str, str]
) -> Backup:
    """Return the catalog entry of a snapshot that was found in the repository, with the origin that its tags show."""
    lineages = tuple([it[:ID_LENGTH_MAX] for it in tags.get(LINEAGE_TAG, "").split()])
    backup = evolve(
        backup, writer=get_snapshot_writer(tags), lineages=lineages if len(lineages) == len(repository.volumes) else ()
    )
    # A restore uses these names as paths, so they must be those of another slot and nothing else.
    names = tags.get(MEMBER_TAG, "")[
        : len(" ".join(repository.volumes)) + ID_LENGTH_MAX * len(repository.volumes)
    ].split()
    is_valid = [*map(strip_digits, names)] == [*map(strip_digits, repository.volumes)]
    if is_valid and view.versions.supports(Feature.MEMBERS):
        backup = evolve(backup, member_volumes=tuple(names))
    return evolve(backup, is_foreign=_is_foreign(view, target, repository, backup, tags.get(UPLOAD_TAG, "")))


def _is_foreign(
    view: StoreView, target: BackupTarget, repository: BackupRepository, backup: Backup, upload: str
) -> bool:
    writers, is_first_look = list_writers(view), repository.compared_at == NEVER
    # The predecessor's clock may be ahead, and a rehearsal has not replaced it. In both cases, its times prove nothing.
    is_predecessor_current = is_first_look or target.is_read_only
    if backup.writer == writers[0].id:
        # An old snapshot of its own may reappear, and a damaged one may be the remains of a failed upload.
        is_new = not is_first_look and not backup.is_damaged and backup.at > repository.compared_at - UPLOAD_MAX_S
        return is_new and bool(upload) and upload not in repository.uploads
    if backup.writer:
        for successor, writer in pairwise(writers):
            if writer.id == backup.writer:
                return backup.at > successor.since and not (successor is writers[0] and is_predecessor_current)
        return True
    if backup.at < target.created_at:
        return True
    # After a recovery, only the predecessor and this cluster's older nodes write untagged snapshots.
    is_late = len(writers) > 1 and not is_predecessor_current and backup.at > writers[0].since
    return is_late and all(node.description.version >= Feature.BACKUP_ORIGINS for node in view.nodes())


def shows_other_writer(view: StoreView, target: BackupTarget, backup: Backup) -> bool:
    """Return whether a newly found backup shows that another cluster writes to a target that this one writes to."""
    is_recent = backup.at > find_sole_writer_time(view, target)
    return backup.is_foreign and bool(backup.writer) and is_recent and not target.is_read_only


def is_inherited(view: StoreView, backup: Backup) -> bool:
    """Return whether a backup that is not foreign was made by a predecessor of the cluster."""
    writer = list_writers(view)[0]
    return backup.writer != writer.id if backup.writer else backup.at < writer.since
