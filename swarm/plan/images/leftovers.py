"""Decides whether an image that a deploy has found by name is a *leftover*, which must not replace the running one. Pure.

A tag stays on a machine, or in the cluster's list of pushed images, long after somebody else has released newer code or
has rolled back. So the time at which the image was tagged is compared with the time at which the running image was
released. A client sends an age instead of a time, because its clock may differ from the leader's.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby, pairwise

from swarm.classes import frozen
from swarm.model.ids import Instant, is_id
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Revision, Service
from swarm.model.specs.services import get_image
from swarm.model.stacks import ReleaseResult
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX
from swarm.plan.images.access import list_shared_names
from swarm.plan.images.needs import extract_digest

PIPELINE_DURATION_S = 3600.0
"""Seconds that a build may spend in a CI pipeline while earlier builds are still being released."""


@frozen
class ImageUse:
    """The image of one revision, and the time at which the revision was created."""

    digest: str
    at: float
    is_undone: bool = False
    """Whether the revision is an automatic rollback, or was undone by one. Such a revision replaces nothing, so that a
    failed deploy can be repeated.
    """


def find_replacement(
    uses: Sequence[ImageUse], digest: str, named_at: float, now: float, *, is_complete: bool
) -> tuple[ImageUse, bool] | None:
    """Return the release of the service's running image, and whether that release makes the found image a leftover.

    Return None if the found image is not known to be older than that release. `uses` is the service's history, oldest
    first, and `is_complete` says that it begins with the service's creation. `digest` is empty if the cluster does not
    know the found image. `named_at` is the time at which that image was tagged or pushed, or 0 if it is unknown.
    """
    releases = [next(run) for _, run in groupby((it for it in uses if not it.is_undone), lambda it: it.digest)]
    if not releases or named_at >= releases[-1].at:
        return None
    last = releases[-1]
    if used := [index for index, use in enumerate(uses) if digest and use.digest == digest]:
        # The service has used the image. It is a leftover if the last release came after its last use.
        return (last, True) if used[-1] < uses.index(last) else None
    if not named_at:
        return None
    if now - named_at < PIPELINE_DURATION_S:
        return last, False
    # A build that predates only one release may still be waiting for promotion. One that predates several, or all of an
    # incomplete history, is outdated whether or not it was ever released.
    later = [release for release in releases if release.at > named_at]
    return last, len(later) > 1 or (not is_complete and named_at < uses[0].at)


def find_newer_image(
    view: StoreView, services: Sequence[str], digest: str, tag_age_s: float | None, now: Instant
) -> tuple[str, float, bool] | None:
    """Find a service whose running image was released after the found image was tagged, or return None.

    The result is the service's name, the age of that release in seconds, and whether the found image is a leftover. A
    service for which it is a leftover is preferred. Without `tag_age_s`, the time of the image's last push is used.
    """
    if tag_age_s is None:
        named_at = max((shared.shared_at for shared in list_shared_names(view, digest)), default=0.0)
    else:
        named_at = now - tag_age_s
    found = []
    for service in filter(None, map(view.get_service_by_name, dict.fromkeys(services))):
        revisions = [*view.revisions_of(service.id)]
        is_complete = any(revision.number == 1 for revision in revisions)
        uses = _list_uses(view, service, revisions)
        if replacement := find_replacement(uses, digest, named_at, now, is_complete=is_complete):
            found.append((service.spec.name, now - replacement[0].at, replacement[1]))
    return max(found, key=lambda newer: newer[2], default=None)


def _list_uses(view: StoreView, service: Service, revisions: Sequence[Revision]) -> list[ImageUse]:
    releases = view.stacks.list_releases(service.spec.labels.get(STACK_LABEL, ""))
    failed = {release.number for release in releases if release.result is ReleaseResult.ROLLED_BACK}
    undone = {revision.number for revision in revisions if revision.release in failed}
    for before, after in pairwise(revisions):
        is_by_planner = not is_id(after.author) and USER_PREFIX not in after.author
        if after.rollback is not None and is_by_planner:
            undone.update((before.number, after.number))
    images = [get_image(revision.spec) for revision in revisions]
    return [
        ImageUse(extract_digest(image) or image, revision.created_at, revision.number in undone)
        for image, revision in zip(images, revisions, strict=True)
    ]
