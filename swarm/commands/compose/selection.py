"""Reduces a stack to the services that a partial deploy has selected, and finds what would affect the others. Pure.

**A partial deploy changes no other service.** The others are `left_out`, like the services of an inactive profile, so a
leader of any version keeps them. But the leader passes some changes on to every service that they concern, such as a
host's access rule. A partial deploy that needs such a change is refused.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.compose.project_paths import find_subpath, get_mounts
from swarm.commands.compose.stack import Stack
from swarm.model.cluster_files import list_used_files
from swarm.model.image import add_default_tag, to_familiar_name
from swarm.model.path_records import list_current_records, map_used_places
from swarm.model.specs import ServiceSpec, StartCondition
from swarm.model.specs.csi_volumes import VOLUME_GROUP_PREFIX
from swarm.model.specs.services import get_image
from swarm.model.stacks import PathKind, Release, StepVerb
from swarm.model.states import MountType


@frozen
class SharedChange:
    """A change that cannot be made for the selected services alone."""

    text: str
    services: tuple[str, ...]
    """The unselected services that the change would affect."""


def add_dependencies(stack: Stack, names: Iterable[str], deployed: Collection[str]) -> list[str]:
    """Return the names, followed by the dependencies that must be deployed with them.

    These are the jobs that the services wait for, because new code must not start without its migration, and the
    required services that are not `deployed` yet. Other dependencies are not added.
    """
    specs, selected = {spec.name: spec for spec in stack.services}, list(dict.fromkeys(names))
    for name in selected:  # The list grows.
        for need in specs[name].after:
            is_needed = need.condition is StartCondition.COMPLETED or (
                need.is_required and need.service not in deployed
            )
            if is_needed and need.service in specs and need.service not in selected:
                selected.append(need.service)
    return selected


def limit_paths(stack: Stack, names: Collection[str]) -> Stack:
    """Return the stack with only the project paths that these services mount, and the paths that overlap with those."""
    keys = [path.key for path in stack.paths if any(use.service in names for use in path.uses)]
    roots = [path.key for path in stack.paths if any(find_subpath(path.key, key) is not None for key in keys)]
    paths = [path for path in stack.paths if any(find_subpath(root, path.key) is not None for root in roots)]
    return evolve(stack, paths=tuple(paths))


def select_objects(stack: Stack, names: Collection[str]) -> Stack:
    """Return the stack with only these services and the objects that they use. Its paths must have been resolved."""
    specs = [spec for spec in stack.services if spec.name in names]
    used = {("network", use.name) for spec in specs for use in spec.task.networks}
    used |= {(use.kind.value, use.name) for spec in specs for use in list_used_files(spec)}
    mounts = [mount for spec in specs for mount in get_mounts(spec)]
    volumes = {mount.source for mount in mounts}
    groups = {it.source.removeprefix(VOLUME_GROUP_PREFIX) for it in mounts if it.type is MountType.CLUSTER} - volumes
    built = {_name_image(spec) for spec in stack.services if spec.name in stack.built}
    return evolve(
        stack,
        services=tuple(specs),
        left_out=(*stack.left_out, *(spec.name for spec in stack.services if spec.name not in names)),
        networks=tuple([it for it in stack.networks if ("network", it.name) in used]),
        files=tuple([it for it in stack.files if (it.kind.value, it.name) in used]),
        needs=tuple([it for it in stack.needs if (it.kind, it.name) in used]),
        copies=tuple([it for it in stack.copies if it.name in volumes]),
        backups=tuple([it for it in stack.backups if it.name in volumes]),
        volumes=tuple([it for it in stack.volumes if it.name in volumes or it.group in groups]),
        built=tuple([spec.name for spec in specs if _name_image(spec) in built]),
    )


def select_builders(stack: Stack, names: Collection[str]) -> Stack:
    """Return the stack with only the services whose `build` sections produce the images of these services."""
    images = {_name_image(spec) for spec in stack.services if spec.name in names}
    specs = [spec for spec in stack.services if spec.name in stack.built and _name_image(spec) in images]
    return evolve(stack, services=tuple(specs), built=tuple([spec.name for spec in specs]))


def _name_image(spec: ServiceSpec) -> str:
    return to_familiar_name(add_default_tag(get_image(spec)))


def find_moved_paths(stack: Stack, others: Sequence[ServiceSpec]) -> Iterator[SharedChange]:
    """Yield a change for each project path whose data would move while one of the `others` still mounts it."""
    chosen = {record.key: record for record in list_current_records(stack.path_records)}
    for old in stack.path_records:
        new = chosen[old.key]
        has_data = old.kind is PathKind.VOLUME or old.is_written or new.origin
        users = tuple([spec.name for spec in others if old.place in map_used_places([spec])])
        if old.place != new.place and has_data and users:
            yield SharedChange(f"{old.key} would no longer be stored in {old.source}", users)


def find_abandoned_routes(
    stack: Stack, names: Collection[str], deployed: Mapping[str, ServiceSpec]
) -> Iterator[SharedChange]:
    """Yield a change for each route that moves from a selected service to an unselected one, and so would be lost."""
    kept = [spec if spec.name in names else deployed.get(spec.name) for spec in stack.services]
    routed = {route.address for spec in filter(None, kept) for route in spec.routes}
    dropped = {route.address for name in names if name in deployed for route in deployed[name].routes} - routed
    for spec in stack.services:
        for address in sorted(dropped.intersection(route.address for route in spec.routes)):
            yield SharedChange(f"the route {address} moves to another service", (spec.name,))


def find_superseded_steps(releases: Sequence[Release], names: Collection[str]) -> Iterator[SharedChange]:
    """Yield a change for each running release that changes unselected services, because a deploy would supersede it."""
    for release in (it for it in releases if it.is_running):
        changed = {step.name for step in release.steps if step.kind == "service" and step.verb is not StepVerb.WAIT}
        if others := tuple(sorted(changed.difference(names))):
            yield SharedChange(f"release {release.number} is still running, and would be superseded", others)
