"""Decides on which nodes an image can run, given the platform that it was built for. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.canonical_form import normalize_architecture
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.image import format_image_name
from swarm.model.objects import Node
from swarm.model.specs import ContainerSpec, Platform, ServiceSpec, TaskSpec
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


def find_required_platforms(task: TaskSpec, images: ImagePlatformTable | None) -> tuple[Platform, ...]:
    """Return the platforms of the nodes that can run the task's image, or an empty tuple if the image imposes none.

    Platforms in the task's placement take precedence, so that an image can be run under emulation on purpose.
    """
    runtime = task.runtime
    if images is None or task.placement.platforms or not isinstance(runtime, ContainerSpec):
        return ()
    reported = images.get_platforms(runtime.image.partition("@")[2])
    return tuple(dict.fromkeys(platform for one in reported for platform in list_compatible_platforms(one)))


def check_image_platform(view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None) -> None:
    """Raise PRECONDITION if the spec switches to an image that no node can run."""
    required = find_required_platforms(spec.task, view.images)
    runtime, old_runtime = spec.task.runtime, None if old_spec is None else old_spec.task.runtime
    if not required or not isinstance(runtime, ContainerSpec):
        return
    if isinstance(old_runtime, ContainerSpec) and old_runtime.image == runtime.image:
        return
    # A node whose engine is not responding at the moment still counts.
    engines = [node for node in view.nodes() if "docker" in (*node.description.executors, *node.description.silent)]
    if engines and not any(normalize_platform(node.description.platform) in required for node in engines):
        raise make_platform_error(format_image_name(runtime.image), required[0], engines)


def make_platform_error(image: str, platform: Platform, nodes: Iterable[Node]) -> SwarmError:
    """Return the error for an image that none of `nodes` can run. It names the platform to build for."""
    offered = sorted({format_platform(node.description.platform) for node in nodes})
    text = (
        f"image {image} was built for {truncate_input(format_platform(platform))}, which no node can run: the nodes "
        f"are {' and '.join(offered)}; build it with `--platform {offered[0]}`"
    )
    hint = f"in a Compose file, add `platform: {offered[0]}` to the service"
    return SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
