"""Resolves an image tag to a digest once, when a service is created or updated.

Tags are mutable. With only `app:latest` in its spec, a service would run whatever each node has under that name, an
update to a newer `app:latest` would change nothing, and a rollback could not restore the older image. With the digest
in the spec, all tasks run the same image, and every revision keeps its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from functools import cache, partial

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import (
    DAEMON_REQUEST_TIMEOUT_S,
    Context,
    exit_with_error,
    exit_with_usage_error,
    fail,
)
from swarm.commands.services.image_lookups import look_up_image
from swarm.model.image import (
    SHORT_DIGEST_LENGTH,
    abbreviate_image,
    add_default_tag,
    find_image_problem,
    format_image_name,
    get_registry_host,
    has_same_tag,
    is_immutable_reference,
)
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, ImagePlatforms, ServiceSpec
from swarm.model.specs.services import get_image
from swarm.model.text.quantities import format_span
from swarm.ports.storage.default_paths import CONTEXT_SCHEME
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import (
    FindNewerImage,
    GetImageOrigin,
    ImageOrigin,
    LookUpImage,
    OfferImage,
    OfferProgress,
)

PLANNED_DIGEST = f"sha256:{'0' * 64}"
"""The digest of a new build in a dry run. A name without a digest would make the service look unchanged."""


def add_registry_credentials(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with registry credentials added, if `docker login` has stored any on this host for the image's
    registry.

    Exit with an error if the credentials cannot be read.
    """
    runtime = get_container(spec)
    from swarm.executors.base import ExecutorError
    from swarm.executors.docker.image_pulls import encode_local_credentials  # Slow: loads the Docker client.

    try:
        credentials = encode_local_credentials(runtime.image) or runtime.registry_auth
    except ExecutorError as error:
        exit_with_error(str(error))
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, registry_auth=credentials)))


class ImageFrom(StrEnum):
    """The source from which an image name is resolved."""

    AUTO = "auto"
    """Use the locally built image if there is one, and otherwise the image from the cluster or the registry."""
    HERE = "here"
    REGISTRY = "registry"


def resolve_image(
    context: Context,
    spec: ServiceSpec,
    unresponsive_registries: set[str],
    source: str = "",
    on_note: Callable[[str], None] | None = None,
    *,
    plan_only: bool = False,
    has_build_section: bool = False,
    is_from_registry: bool = False,
    running: Sequence[ServiceSpec] = (),
) -> ServiceSpec:
    """Return the spec with its image pinned to a digest. The digest comes from the locally built image, from an
    image that was pushed to the cluster, or from the registry.

    `source` is the value of `--image-from`. See `pin_registry_digest` for `unresponsive_registries` and `on_note`.
    `has_build_section` says that the Compose file builds this image. `is_from_registry` says that the service now runs
    the registry's image. If the lookup fails, only a known build may replace that one, since any other image may be older.
    `running` holds the stored specs whose image the result would replace. Raises `LeftoverImage` if a later release
    has already replaced the image that was found.
    """
    if source not in ("", *ImageFrom):
        exit_with_usage_error(f"--image-from {source!r} is not valid: use one of {', '.join(ImageFrom)}")
    if not _has_mutable_image(spec):
        return _add_pinned_image_platforms(context, spec, unresponsive_registries)
    ask_registry = partial(pin_registry_digest, spec, unresponsive_registries, context)
    if source == ImageFrom.REGISTRY:
        return ask_registry(on_note=on_note)
    pinned = pin_local_image(
        context,
        spec,
        unresponsive_registries,
        plan_only=plan_only,
        is_local_image=source == ImageFrom.HERE,
        has_build_section=has_build_section,
        is_from_registry=is_from_registry,
        running=() if source == ImageFrom.HERE else running,
    )
    if pinned is not None:
        return pinned
    runtime = get_container(spec)
    has_host = bool(get_registry_host(runtime.image))
    if not has_host and _is_named_after_stack(runtime.image, spec.name):
        # On Docker Hub, such a name would belong to a stranger.
        return pin_cluster_image(context, spec, running) or ask_registry(on_note=on_note)
    found = look_up_image(runtime, unresponsive_registries, context)
    if isinstance(found, ImagePlatforms):
        return _record_platforms(_pin_digest(spec, found.digest), found)
    may_use_push = (has_build_section or not has_host) and (found.is_missing or not is_from_registry)
    if may_use_push and (pushed := pin_cluster_image(context, spec, running)) is not None:
        return pushed
    (on_note or partial(_note_unresolved_image, runtime.image))(found.reason)
    return spec


class LeftoverImage(Exception):
    """Raised if a name refers to an image that a later release has already replaced.

    `running` is a stored spec with the newer image. The message says that this image stays, and how to release the
    older one anyway.
    """

    def __init__(self, text: str, running: ServiceSpec) -> None:
        super().__init__(text)
        self.running = running


def list_pinned_specs(stored: Iterable[ServiceSpec], image: str) -> list[ServiceSpec]:
    """Return the specs that are pinned to a digest under the image's name and tag."""
    return [spec for spec in stored if "@" in get_image(spec) and has_same_tag(get_image(spec), image)]


def _reject_leftover(
    context: Context,
    running: Sequence[ServiceSpec],
    digest: str,
    tag_age_s: float | None = None,
    *,
    is_pushed: bool = False,
) -> None:
    """Raise `LeftoverImage` if the image with `digest` is a leftover for one of the `running` services.

    Print a warning if the image is older than the running one, but is not a leftover (see `plan/images/leftovers.py`).
    `digest` is empty if the cluster does not have the image.
    """
    specs = {spec.name: spec for spec in running if get_image(spec).partition("@")[2] != digest}
    if not specs:
        return
    try:
        newer = context.ask_or_raise(FindNewerImage(tuple(specs), digest, tag_age_s), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if error.code is not ErrorCode.INVALID:
            fail(error)
        return  # An older leader does not know the request.
    if newer is None:
        return
    spec = specs[newer.service]
    name = format_image_name(get_image(spec))
    origin = f"{name} was last pushed" if is_pushed else f"this machine's {name} was built or tagged"
    text = f"{origin} before the image of {spec.name} changed {format_span(newer.age_s)} ago"
    if newer.is_replacement:
        remedy = "push it again" if is_pushed else f"run `docker tag {name} {name}`"
        raise LeftoverImage(f"{text}, so the running image stays; to release the other one, {remedy}", spec)
    output.warn([f"{text}, and replaces the running image; build again if the sources have changed"])


def runs_registry_image(stored: ServiceSpec, image: str) -> bool:
    """Return True if the service is pinned to a digest that the registry has reported for this image's tag."""
    if stored.image_platforms is None:
        return False
    return has_same_tag(get_image(stored), image) and get_image(stored).endswith(f"@{stored.image_platforms.digest}")


def resolve_updated_image(
    context: Context,
    old: ServiceSpec,
    new: ServiceSpec,
    unresponsive_registries: set[str],
    source: str,
    *,
    plan_only: bool,
) -> ServiceSpec:
    """Resolve the image of an update like `resolve_image`. Exit with an error if the service is pinned under the same
    tag and the lookup fails: without the digest, a node could start an older image that it has under that tag.
    """
    before, image = get_image(old), get_image(new)

    def refuse(reason: str) -> None:
        exit_with_error(
            f"no registry resolved {image} to a digest ({reason}); {old.name} stays on {abbreviate_image(before)}",
            hint="try again once the registry answers, or add --no-resolve-image to let each node use its own image",
        )

    is_pinned = "@" in before and has_same_tag(before, image)
    try:
        return resolve_image(
            context,
            new,
            unresponsive_registries,
            source,
            refuse if is_pinned else None,
            plan_only=plan_only,
            is_from_registry=runs_registry_image(old, image),
            running=list_pinned_specs([old], image),
        )
    except LeftoverImage as leftover:
        output.note(f"note: {leftover}")
        return copy_image(new, old)


def _add_pinned_image_platforms(context: Context, spec: ServiceSpec, unresponsive_registries: set[str]) -> ServiceSpec:
    """Return the spec with the platforms of an image that the user has pinned to a digest, if its registry lists them.

    A name without a registry host is not looked up. It is often that of a local build, which Docker Hub need not learn.
    """
    runtime = spec.task.runtime
    if (
        not isinstance(runtime, ContainerSpec)
        or find_image_problem(runtime.image)
        or not get_registry_host(runtime.image)
    ):
        return spec
    found = _inspect_registry_image(runtime, unresponsive_registries, context, on_error=lambda _: None)
    return spec if found is None else _record_platforms(spec, found)


def _record_platforms(spec: ServiceSpec, found: ImagePlatforms) -> ServiceSpec:
    return evolve(spec, image_platforms=found if found.platforms else None)


def _has_mutable_image(spec: ServiceSpec) -> bool:
    """Return True if the spec runs a container from a valid image name without a digest."""
    runtime = spec.task.runtime
    return (
        isinstance(runtime, ContainerSpec)
        and not is_immutable_reference(runtime.image)
        and not find_image_problem(runtime.image)
    )


def _is_named_after_stack(image: str, service: str) -> bool:
    """Return True for an image such as `shop-web` or `shop/web` in a service such as `shop_web`."""
    stack, separator, _ = service.lower().partition("_")
    return bool(separator) and image.startswith((f"{stack}-", f"{stack}_", f"{stack}/"))


def uses_login(context: Context) -> bool:
    """Return True if the command talks to a remote cluster, so that local images have to be uploaded."""
    return context.socket.startswith(CONTEXT_SCHEME)


def _find_cluster_digest(context: Context, spec: ServiceSpec) -> str:
    """Return the digest of the newest image of the spec's name that was pushed to the cluster, or an empty string."""
    image, stack = get_container(spec).image, spec.labels.get(STACK_LABEL, "")
    try:
        return context.ask_or_raise(LookUpImage(image, spec.name, stack), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if error.code is not ErrorCode.INVALID:
            fail(error)  # Continuing could deploy a registry's image in place of the cluster's.
        return ""  # An older leader does not know the request.


def pin_cluster_image(context: Context, spec: ServiceSpec, running: Sequence[ServiceSpec] = ()) -> ServiceSpec | None:
    """Return the spec pinned to the newest image of its name that was pushed to the cluster, or None if there is none."""
    image, digest = get_container(spec).image, _find_cluster_digest(context, spec)
    if not digest:
        return None
    _reject_leftover(context, running, digest, is_pushed=True)
    output.note(f"note: using the image {image} that was last pushed to the cluster ({digest[:SHORT_DIGEST_LENGTH]})")
    return _pin_digest(spec, digest)


def pin_local_image(
    context: Context,
    spec: ServiceSpec,
    unresponsive_registries: set[str],
    *,
    plan_only: bool = False,
    is_local_image: bool = False,
    has_build_section: bool = False,
    is_from_registry: bool = False,
    running: Sequence[ServiceSpec] = (),
) -> ServiceSpec | None:
    """Make a locally built image available to the nodes, and return the spec pinned to the image's digest. Return None
    if the image was not built locally.

    A locally built image takes precedence over a registry image with the same name, which may belong to someone else.
    With `is_local_image`, the user asserts that the image is local. With `plan_only`, nothing is offered or uploaded,
    and a new build is pinned to `PLANNED_DIGEST`. See `resolve_image` for `running`.
    """
    if not _has_mutable_image(spec):
        return None

    def is_presumed_build() -> bool:
        return not is_from_registry and _has_name_of_build(context, spec, has_build_section)

    is_build = partial(_is_local_build, context, spec, unresponsive_registries, is_presumed_build)
    if uses_login(context):
        return _pin_uploaded_image(context, spec, is_build, plan_only, is_local_image, running)
    image = get_container(spec).image
    try:
        origin = context.ask_or_raise(GetImageOrigin(image), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if is_local_image:
            fail(error)
        if error.code is ErrorCode.TIMEOUT:  # Continuing could deploy a registry's image in place of a local build.
            exit_with_error(
                f"cannot tell whether image {image} was built here, because the engine did not answer: check the "
                "engine and retry, or run the command on another manager"
            )
        return None  # This host has no engine, or the engine does not have the image.
    if not is_local_image and not is_build(origin):
        return None
    _reject_leftover(context, running, origin.offered, origin.tag_age_s)
    if origin.offered or plan_only:
        return _pin_digest(spec, origin.offered) if origin.offered else pin_planned_digest(spec)
    return _pin_digest(spec, offer_image(context, image).digest)


def _pin_uploaded_image(
    context: Context,
    spec: ServiceSpec,
    is_build: Callable[[ImageOrigin], bool],
    plan_only: bool,
    is_local_image: bool,
    running: Sequence[ServiceSpec],
) -> ServiceSpec | None:
    """Implement `pin_local_image` for a login, by uploading the image from this machine's engine."""
    # Imported here because loading the Docker client is slow, and most commands do not need it.
    from swarm.commands.services import image_archive, image_upload
    from swarm.executors.base import ExecutorError

    name = get_container(spec).image
    try:
        image = image_upload.require_local_image(name) if is_local_image else image_archive.find_local_image(name)
    except ExecutorError as error:
        if image_archive.is_engine_expected():
            _warn_once(f"this machine's images are not used: {error}")
        return None
    if image is None or not (is_local_image or is_build(image.origin)):
        return None
    image = evolve(image, placement=spec.task.placement)
    try:
        with image_upload.share_exports(context):
            # The check must come first, because an upload makes the image the last one that was pushed under its name.
            digest = image_upload.check_upload(context, image) if plan_only or running else ""
            if running:
                _reject_leftover(context, running, digest, image_archive.find_tag_age_s(image))
            if not plan_only:
                digest = image_upload.upload_image(context, image)
    except ExecutorError as error:
        exit_with_error(f"cannot read image {name}: {error}")
    except SwarmError as error:
        # The name is not the user's, or the cluster accepts no uploads. The nodes may well have an image of that name,
        # but if the name says that it is this stack's build, running another image would be a surprise.
        is_optional = not is_local_image and not _is_named_after_stack(name, spec.name)
        if not is_optional or error.code not in (ErrorCode.DENIED, ErrorCode.NOT_FOUND):
            fail(error)
        output.note(f"warning: this machine's image {name} is not used: {error.text}")
        return None
    return _pin_digest(spec, digest) if digest else pin_planned_digest(spec)


@cache
def _warn_once(text: str) -> None:
    output.warn([text])


def pin_planned_digest(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec pinned to the placeholder for a build that the cluster does not have yet, and explain it."""
    short = PLANNED_DIGEST[:SHORT_DIGEST_LENGTH]
    output.note(f"note: {short} stands for the new build of {get_container(spec).image}, whose digest is not known yet")
    return _pin_digest(spec, PLANNED_DIGEST)


def _pin_digest(spec: ServiceSpec, digest: str) -> ServiceSpec:
    return replace_image(spec, f"{add_default_tag(get_container(spec).image)}@{digest}")


def _is_local_build(
    context: Context,
    spec: ServiceSpec,
    unresponsive_registries: set[str],
    is_presumed_build: Callable[[], bool],
    origin: ImageOrigin,
) -> bool:
    """Return True if the local image is a build, and False if it is or may be some version of its registry's image.

    If the engine does not know the image's origin, the registry is asked. Exit with an error if it has an image with
    that name, and does not confirm that the local one is a version of it.
    """
    if origin.is_built is not None:
        return origin.is_built
    runtime = get_container(spec)
    found = look_up_image(runtime, unresponsive_registries, context)
    if isinstance(found, ImagePlatforms):
        if found.digest not in origin.digests:
            _require_earlier_version(context, runtime, origin, unresponsive_registries)
        return False
    if found.is_missing or is_presumed_build():
        return True
    output.note(
        f"warning: this machine's image {runtime.image} is not used, because it may be an old pull and the registry "
        "lookup failed; if you built it, deploy a `build` section with --build, or pass --image-from here to `swarm svc`"
    )
    return False


def _has_name_of_build(context: Context, spec: ServiceSpec, has_build_section: bool) -> bool:
    """Return True if the image has the name that Compose gives this service's build, or that of an earlier push."""
    image = get_container(spec).image
    if get_registry_host(image):
        return False
    # With a namespace in its name, a service's build may also have been pushed from elsewhere, and pulled.
    if has_build_section and "/" not in image:
        return True
    is_compose_name = "_" in spec.name and image.partition(":")[0].replace("_", "-") == spec.name.lower().replace(
        "_", "-"
    )
    return is_compose_name or bool(_find_cluster_digest(context, spec))


def _require_earlier_version(
    context: Context, runtime: ContainerSpec, origin: ImageOrigin, unresponsive_registries: set[str]
) -> None:
    """Exit with an error unless the image's repository has one of the local image's digests."""
    name, problem = add_default_tag(runtime.image), "has a different image with that name"
    for digest in dict.fromkeys(origin.digests):
        found = look_up_image(evolve(runtime, image=f"{name}@{digest}"), unresponsive_registries, context)
        if isinstance(found, ImagePlatforms):
            return
        if not found.is_missing:
            problem = f"did not say whether the image was pulled from there ({found.reason})"
    exit_with_error(
        f"image {name} is on this machine, and its registry {problem}",
        hint="use --image-from here for the local image, or --image-from registry for the registry's image",
    )


def replace_image(spec: ServiceSpec, image: str) -> ServiceSpec:
    return evolve(spec, task=evolve(spec.task, runtime=evolve(get_container(spec), image=image)))


def copy_image(spec: ServiceSpec, source: ServiceSpec) -> ServiceSpec:
    """Return the spec with the image and the image platforms of `source`."""
    return evolve(replace_image(spec, get_image(source)), image_platforms=source.image_platforms)


def get_container(spec: ServiceSpec) -> ContainerSpec:
    assert isinstance(spec.task.runtime, ContainerSpec), "the service must run a container"
    return spec.task.runtime


def offer_image(context: Context, image: str, *, print_note: bool = True) -> OfferProgress:
    """Make an image in the local engine available to other nodes, showing progress. Exit with an error if that fails."""
    from swarm.commands.common.progress import ProgressDisplay

    last, display = OfferProgress(), ProgressDisplay(context.quiet)
    try:
        for last in context.stream(OfferImage(image)):
            if last.text:
                display.show(f"{image}: {last.text}")
    except SwarmError as error:
        display.end()
        fail(error)
    display.end()
    if print_note:
        output.note(f"note: image {image} was built locally; other nodes fetch it from this node")
    return last


def pin_registry_digest(
    spec: ServiceSpec,
    unresponsive_registries: set[str],
    context: Context | None = None,
    *,
    on_note: Callable[[str], None] | None = None,
) -> ServiceSpec:
    """Return the spec with its image's digest and platforms, which are resolved through the local Docker Engine. Return
    the spec unchanged if the digest cannot be resolved.

    If the engine has no credentials for the registry, the node that `context` is connected to retries with the
    cluster's credentials.

    `unresponsive_registries` collects the registries (see `get_registry_host`) that did not respond during this
    command, so that the command never waits for the same registry twice. `on_note` receives the reason if there is no
    digest. By default, a note is printed.
    """
    if not _has_mutable_image(spec):
        return spec
    runtime = get_container(spec)
    found = _inspect_registry_image(
        runtime,
        unresponsive_registries,
        context,
        on_error=on_note or partial(_note_unresolved_image, runtime.image),
    )
    return spec if found is None else _record_platforms(_pin_digest(spec, found.digest), found)


def pin_digest_if_in_registry(
    context: Context, spec: ServiceSpec, digest: str, unresponsive_registries: set[str]
) -> ServiceSpec | None:
    """Return the spec pinned to a digest, with its platforms. Return None unless the image's registry serves that digest."""
    pinned = _pin_digest(spec, digest)
    found = _inspect_registry_image(get_container(pinned), unresponsive_registries, context, on_error=lambda _: None)
    return None if found is None else _record_platforms(pinned, found)


def _inspect_registry_image(
    runtime: ContainerSpec, unresponsive_registries: set[str], context: Context | None, on_error: Callable[[str], None]
) -> ImagePlatforms | None:
    """Ask the registry for the image's digest and platforms. If that fails, pass the reason to `on_error` and return None."""
    found = look_up_image(runtime, unresponsive_registries, context)
    if isinstance(found, ImagePlatforms):
        return found
    on_error(found.reason)
    return None


def _note_unresolved_image(image: str, reason: str) -> None:
    output.note(describe_unresolved_image(image, reason))


def describe_unresolved_image(
    image: str, reason: str, effect: str = "each node uses its local image or pulls the image itself"
) -> str:
    return f"note: no registry resolved {image} to a digest ({reason}); {effect}"
