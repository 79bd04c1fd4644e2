"""Decides what a failed registry lookup means for a deploy.

A service whose tag was not resolved keeps the digest that it has. That must not pass for a tag that has not moved, or a
pipeline succeeds without releasing anything. Nor should a registry's outage stop a deploy that has another purpose, so a
deploy fails only if it relies on the lookup. A dry run releases nothing, so it only warns.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import exit_with_error
from swarm.commands.services.image_digests import describe_unresolved_image
from swarm.model.image import (
    abbreviate_image,
    add_default_tag,
    has_same_tag,
    is_immutable_reference,
    to_familiar_name,
)
from swarm.model.objects import Service
from swarm.model.specs import ServiceSpec
from swarm.model.specs.services import get_image

_EXACT_VERSION_PATTERN = re.compile(r"\d+\.\d+\.\d+|[0-9a-f]{7}")
"""Matches the tags that by convention name a single build, such as a full version or a commit."""
_HINT = "deploy again once the registry answers, or add --resolve-image changed to keep the current images"


@frozen
class _KeptImage:
    """The pinned image that a service keeps, because its tag was not resolved."""

    service: str
    image: str

    @property
    def tag(self) -> str:
        return self.image.partition("@")[0].rpartition(":")[2]

    @property
    def may_carry_release(self) -> bool:
        """Whether the user may release by moving this tag. Nobody does so with one of Docker's official images."""
        return bool(_get_namespace(self.image)) and not _EXACT_VERSION_PATTERN.search(self.tag)

    def describe(self) -> str:
        return f"{self.service} stays on {abbreviate_image(self.image)}, which may be outdated"


def report_unresolved_tags(
    specs: Sequence[ServiceSpec],
    services: Sequence[Service],
    reasons: Mapping[str, str],
    built: Collection[str],
    *,
    is_strict: bool,
    plan: bool,
) -> None:
    """Report the failed lookups, and exit with an error if the deploy relies on one. With `is_strict`, it always does.

    `reasons` holds the error of each failed lookup, by image name with its tag. `built` names the services whose images
    the stack builds.
    """
    stored = _map_stored_images(services)
    failed = [spec for spec in specs if add_default_tag(get_image(spec)) in reasons]
    notes = []
    for spec in failed:
        image = get_image(spec)
        before, reason = stored.get(spec.name, ""), reasons[add_default_tag(image)]
        if has_same_tag(before, image):
            notes.append(describe_unresolved_image(image, reason, "no task is replaced for a newer image"))
        else:
            notes.append(describe_unresolved_image(image, reason))
    for note in dict.fromkeys(notes):
        output.note(note)
    # Tags that move together, such as those of a migration and its application, must be released together.
    moved = {
        _get_namespace(get_image(spec)) for spec in specs if _has_moved(stored.get(spec.name, ""), get_image(spec))
    }
    # A deploy that builds or names a new image shows whose release it is. Another account's `latest` is then a vendor's.
    releasing = set(_iter_releasing_namespaces(specs, stored, built))

    def is_relied_on(it: _KeptImage) -> bool:
        namespace = _get_namespace(it.image)
        is_vendors = bool(releasing) and namespace not in releasing
        return it.may_carry_release and (namespace in moved or (_names_no_version(it.tag) and not is_vendors))

    kept = list(_iter_kept_images(failed, stored))
    if needed := kept if is_strict else list(filter(is_relied_on, kept)):
        _refuse_deploy("; ".join(it.describe() for it in needed), plan=plan)
    output.warn(it.describe() for it in kept if it not in needed)


def require_resolved_tags(specs: Sequence[ServiceSpec], services: Sequence[Service], *, plan: bool) -> None:
    """Exit with an error if an unresolved tag may carry a release. Call it if a deploy has found nothing to change,
    since a moved tag is then all that it could have released.
    """
    if names := [it.service for it in _iter_kept_images(specs, _map_stored_images(services)) if it.may_carry_release]:
        _refuse_deploy(f"cannot tell whether there is a newer image for {', '.join(names)}", plan=plan)


def _refuse_deploy(reason: str, *, plan: bool) -> None:
    if not plan:
        exit_with_error(f"nothing was deployed: {reason}", hint=_HINT)
    output.warn([f"the deploy would fail: {reason}"])


def _iter_releasing_namespaces(
    specs: Sequence[ServiceSpec], stored: Mapping[str, str], built: Collection[str]
) -> Iterator[str]:
    """Yield the namespace of each image that is a new build, or that replaces another tag and is not an official image."""
    for spec in specs:
        before, image = stored.get(spec.name, ""), get_image(spec)
        is_retagged, namespace = bool(before) and not has_same_tag(before, image), _get_namespace(image)
        if (spec.name in built and (is_retagged or _has_moved(before, image))) or (is_retagged and namespace):
            yield namespace


def _map_stored_images(services: Sequence[Service]) -> dict[str, str]:
    return {service.spec.name: get_image(service.spec) for service in services}


def _iter_kept_images(specs: Sequence[ServiceSpec], stored: Mapping[str, str]) -> Iterator[_KeptImage]:
    for spec in specs:
        before, image = stored.get(spec.name, ""), get_image(spec)
        if "@" in before and not is_immutable_reference(image) and has_same_tag(before, image):
            yield _KeptImage(spec.name, before)


def _get_namespace(image: str) -> str:
    """Return the registry and account of an image, as in `ghcr.io/acme`. It is empty for an official image."""
    return to_familiar_name(image).rpartition("/")[0]


def _has_moved(before: str, after: str) -> bool:
    old, new = before.partition("@")[2], after.partition("@")[2]
    return bool(old and new) and old != new and has_same_tag(before, after)


def _names_no_version(tag: str) -> bool:
    """Return True for a tag such as `latest` or `main`, which is meant to move."""
    return not any(map(str.isdigit, tag))
