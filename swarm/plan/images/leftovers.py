"""Decides whether an image that a deploy has found by its name is a leftover, which must not replace the running one. Pure.

A name stays on a machine, or in the cluster's list of pushed images, long after somebody else has released newer code or
has rolled back. So the time at which the image got its name is compared with the release of the running image. A client
sends an age instead of a time, because its clock may differ from the leader's.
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
"""Seconds for which a new build may be on its way through a pipeline, while the builds before it are released."""


@frozen
class ImageUse:
    """A revision's choice of an image."""

    digest: str
    at: float
    is_undone: bool = False
    """Whether the revision is an automatic rollback, or was undone by one. Such a revision replaces nothing, so that a
    failed deploy can be repeated.
    """


def find_replacement(
    uses: Sequence[ImageUse], digest: str, named_at: float, now: float, *, is_complete: bool
) -> tuple[ImageUse, bool] | None:
    """Return the release of a service's image if it is newer than the found image, and whether it has replaced that one.

    `uses` is the service's history, oldest first, which `is_complete` if it begins with the service's creation. `digest`
    is empty if the cluster does not know the found image, and `named_at` is 0 if its age is unknown.
    """
    releases = [next(run) for _, run in groupby((it for it in uses if not it.is_undone), lambda it: it.digest)]
    if not releases or named_at >= releases[-1].at:
        return None
    last = releases[-1]
    if used := [index for index, use in enumerate(uses) if digest and use.digest == digest]:
        # The image has run here. It is a leftover unless it still runs, or has failed since.
        return (last, True) if used[-1] < uses.index(last) else None
    if not named_at:
        return None
    if now - named_at < PIPELINE_DURATION_S:
        return last, False
    # An older build may still be promoted past one release. After more, the history may just not recognize the image,
    # and a build that was never released is as outdated.
    later = [release for release in releases if release.at > named_at]
    return last, len(later) > 1 or (not is_complete and named_at < uses[0].at)


def find_newer_image(
    view: StoreView, services: Sequence[str], digest: str, tag_age_s: float | None, now: Instant
) -> tuple[str, float, bool] | None:
    """Return a service whose image was released after the found one got its name, the age of that release, and whether
    it has replaced the found image. A service for which that is so is preferred.

    Without `tag_age_s`, the found image is as old as its last push.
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
