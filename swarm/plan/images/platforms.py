"""Decides on which nodes an image can run, given the platform that it was built for. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.canonical_form import normalize_architecture
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.image import format_image_name
from swarm.model.objects import Node
from swarm.model.placement.constraints import ConstraintError, compile_constraints
from swarm.model.specs import ContainerSpec, Platform, ServiceSpec
from swarm.model.store.image_table import ImagePlatformTable
from swarm.model.store.view import StoreView
from swarm.model.text.quote import truncate_input

_WIDER_ARCHITECTURES = {"386": "amd64", "arm": "arm64"}
"""Maps a 32-bit architecture to the 64-bit architecture whose processors also run its programs."""


def normalize_platform(platform: Platform) -> Platform:
    """Return the platform under the names that images use, such as `amd64` for `x86_64`."""
    return Platform(normalize_architecture(platform.architecture), platform.os.lower())


def format_platform(platform: Platform) -> str:
    """Format a platform as `docker build --platform` expects it, such as `linux/amd64`."""
    normalized = normalize_platform(platform)
    return f"{normalized.os}/{normalized.architecture}"


def list_compatible_platforms(image_platform: Platform) -> tuple[Platform, ...]:
    """Return the platforms of the nodes that can run an image without emulation."""
    native = normalize_platform(image_platform)
    wider = _WIDER_ARCHITECTURES.get(native.architecture)
    return (native,) if wider is None else (native, Platform(wider, native.os))


def can_run_image(node_platform: Platform, image_platform: Platform) -> bool:
    """Return True if a node can run an image. An image whose platform is unknown is assumed to run everywhere."""
    return not image_platform.architecture or normalize_platform(node_platform) in list_compatible_platforms(
        image_platform
    )


def find_required_platforms(spec: ServiceSpec, images: ImagePlatformTable | None) -> tuple[Platform, ...]:
    """Return the platforms of the nodes that can run the service's image, or an empty tuple if the image imposes none.

    Platforms in the task's placement take precedence, so that an image can be run under emulation on purpose. Next come
    the reports of the nodes that serve the image, and then what its registry has listed.
    """
    runtime = spec.task.runtime
    if spec.task.placement.platforms or not isinstance(runtime, ContainerSpec):
        return ()
    reported = () if images is None else images.get_platforms(runtime.image.partition("@")[2])
    known = reported or get_registry_platforms(spec)
    return tuple(dict.fromkeys(platform for one in known for platform in list_compatible_platforms(one)))


def get_registry_platforms(spec: ServiceSpec) -> tuple[Platform, ...]:
    """Return the platforms that the spec records for its image. Those of an earlier image are ignored."""
    runtime, listed = spec.task.runtime, spec.image_platforms
    if listed is None or not isinstance(runtime, ContainerSpec) or not runtime.image.endswith(f"@{listed.digest}"):
        return ()
    return listed.platforms


def check_image_platform(view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None) -> None:
    """Raise PRECONDITION if the spec switches to an image that no node can run."""
    required = find_required_platforms(spec, view.images)
    runtime, old_runtime = spec.task.runtime, None if old_spec is None else old_spec.task.runtime
    if not required or not isinstance(runtime, ContainerSpec):
        return
    if isinstance(old_runtime, ContainerSpec) and old_runtime.image == runtime.image:
        return
    # A node whose engine is not responding at the moment still counts.
    engines = [node for node in view.nodes() if "docker" in (*node.description.executors, *node.description.silent)]
    # An update would otherwise stop a running task for one that the constraints keep from every suitable node.
    allowed = _apply_constraints(spec, engines) or engines
    if not allowed or any(normalize_platform(node.description.platform) in required for node in allowed):
        return
    name = format_image_name(runtime.image)
    listed = get_registry_platforms(spec)
    error = (
        _make_registry_platform_error(name, listed, allowed)
        if listed
        else make_platform_error(name, required[0], allowed)
    )
    if len(allowed) < len(engines):
        raise SwarmError(error.code, f"{error.text} (counting only nodes that meet the constraints)", error.details)
    raise error


def _apply_constraints(spec: ServiceSpec, nodes: Iterable[Node]) -> list[Node]:
    try:
        return [*filter(compile_constraints(spec.task.placement.constraints).matches, nodes)]
    except ConstraintError:  # stored by an earlier release
        return []


def _make_registry_platform_error(image: str, platforms: Iterable[Platform], nodes: Iterable[Node]) -> SwarmError:
    offered = sorted({format_platform(node.description.platform) for node in nodes})
    text = (
        f"the registry has image {image} only for {truncate_input(', '.join(map(format_platform, platforms)))}, which "
        f"no node can run: the nodes are {' and '.join(offered)}"
    )
    hint = (
        f"use an image for {' or '.join(offered)}; to use an emulator or to wait for another node, name the node's platform with "
        "--platform, or with `platform:` in a Compose file"
    )
    return SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def make_platform_error(image: str, platform: Platform, nodes: Iterable[Node]) -> SwarmError:
    """Return the error for an image that none of `nodes` can run. It names the platform to build for."""
    offered = sorted({format_platform(node.description.platform) for node in nodes})
    text = (
        f"image {image} was built for {truncate_input(format_platform(platform))}, which no node can run: the nodes "
        f"are {' and '.join(offered)}; build it with `--platform {offered[0]}`"
    )
    hint = f"in a Compose file, add `platform: {offered[0]}` to the service"
    return SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
