"""Decides which images a target must hold, and which of its image backups have expired. Pure.

Only locally built or uploaded images are backed up; all others can be pulled from their registries again. The `images`
repository has one snapshot for each image.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from swarm.model.backups.operations import OperationKind
from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import CLUSTER_REPOSITORY, IMAGES_REPOSITORY, BackupTarget, build_repository_id
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.images.needs import extract_digest, find_image_replicas, iter_release_specs

IMAGES_TAG = "images"
"""The snapshot tag that holds `Backup.images`. Spaces separate the digests, because restic splits tags at commas."""


def format_images_tag(digests: Iterable[str]) -> dict[str, str]:
    """Return the snapshot tag that records these image digests, or no tag if there are none."""
    text = " ".join(sorted(digests))
    return {IMAGES_TAG: text} if text else {}


def parse_images_tag(tags: Mapping[str, str]) -> tuple[str, ...]:
    """Return the image digests that a snapshot's tags record."""
    return tuple(tags.get(IMAGES_TAG, "").split())


def find_needed_images(view: StoreView) -> dict[str, str]:
    """Return the built and uploaded images that services need, as `NAME@DIGEST` by digest.

    A service needs the images of its current revision, of the revision that a rollback would return to, and of a
    release in progress.
    """
    known = {*find_image_replicas(view), *find_image_backups(view)}
    needed: dict[str, str] = {}
    for spec, has_cluster_image in _iter_recent_specs(view):
        runtime = spec.task.runtime
        image = runtime.image if isinstance(runtime, ContainerSpec) else ""
        if (digest := extract_digest(image)) and (has_cluster_image or digest in known):
            needed.setdefault(digest, image)
    return needed


def _iter_recent_specs(view: StoreView) -> Iterator[tuple[ServiceSpec, bool]]:
    for service in view.services():
        for revision in view.revisions_of(service.id):
            if revision.number in (service.revision, service.previous):
                yield revision.spec, revision.has_cluster_image
    yield from ((spec, False) for release, spec in iter_release_specs(view) if release.is_running)


def find_image_backups(view: StoreView) -> dict[str, list[Backup]]:
    """Return the backups of each image by digest: the newest one in each target that has the image."""
    backups: dict[str, list[Backup]] = {}
    for target in view.backups.list_targets():
        for digest, backup in find_target_images(view, target).items():
            backups.setdefault(digest, []).append(backup)
    return backups


def find_target_images(view: StoreView, target: BackupTarget) -> dict[str, Backup]:
    """Return the newest undamaged backup of each image in a target, by digest. The cluster's own are preferred."""
    backups = view.backups.list_backups(build_repository_id(target.name, IMAGES_REPOSITORY))
    ranked = sorted(backups, key=lambda backup: (not backup.is_foreign, backup.at, backup.snapshot))
    return {digest: backup for backup in ranked if not backup.is_damaged for digest in backup.images}


def find_expired_image_backups(view: StoreView, target: BackupTarget) -> list[Backup]:
    """Return the image backups that neither a service nor a kept backup of the cluster needs, and older duplicates."""
    if target.is_read_only or target.cluster_keep.keeps_all:
        return []
    cluster_id, images_id = (build_repository_id(target.name, path) for path in (CLUSTER_REPOSITORY, IMAGES_REPOSITORY))
    cluster, images = view.backups.get_repository(cluster_id), view.backups.get_repository(images_id)
    # A backup of the cluster that the catalog does not list yet may need any of the images.
    if cluster is None or images is None or cluster.needs_sync or images.needs_sync:
        return []
    if any(
        operation.kind is OperationKind.BACK_UP_CLUSTER and not operation.is_finished
        for operation in view.backups.list_operations(cluster_id)
    ):
        return []
    needed = {digest for backup in view.backups.list_backups(cluster_id) for digest in backup.images}
    needed.update(find_needed_images(view))
    kept = {backup.id for digest, backup in find_target_images(view, target).items() if digest in needed}
    # A snapshot without the tag was not made by the cluster, and is left alone.
    return [backup for backup in view.backups.list_backups(images_id) if backup.images and backup.id not in kept]


def describe_pending_image(view: StoreView, digest: str) -> str:
    """Return why tasks must wait for an image that no node has, or an empty string if no backup will provide it."""
    if not view.backups.list_targets() or digest not in find_needed_images(view):
        return ""
    is_searching = False
    for target in view.backups.list_targets():
        repository = view.backups.get_repository(build_repository_id(target.name, IMAGES_REPOSITORY))
        if repository is not None and digest in find_target_images(view, target):
            error = find_image_restore_error(view, digest)
            return f"it is being restored from {target.name}" + (f"; the last attempt failed: {error}" if error else "")
        is_searching |= repository is not None and repository.needs_sync
    return "the backup targets are being searched for it" if is_searching else ""


def find_image_restore_error(view: StoreView, digest: str) -> str:
    """Return the error of the latest finished attempt to restore an image, or an empty string."""
    attempts = [
        operation
        for operation in view.backups.list_operations()
        if operation.kind is OperationKind.RESTORE_IMAGE
        and operation.is_finished
        and extract_digest(operation.image) == digest
    ]
    return max(attempts, key=lambda operation: operation.finished_at).error if attempts else ""
