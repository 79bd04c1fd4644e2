"""Decides how a project's data gets into the stack's volumes. Pure.

The file's mounts and the containers' are matched by service and mount point, so an edited file may move any directory
into a volume:

    the container has     the stack has          the import
    a volume              the same volume        adopts it in place
    a directory           any other volume       copies it
    an anonymous volume   nothing, or the same   copies it into a named volume that later deploys keep, unless it is empty
    a bind mount          the same bind mount    leaves it, and keeps the service on the node
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_network
from posixpath import normpath

from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.commands.compose.path_report import PathReport
from swarm.commands.compose.project_paths import PathKind, get_mounts
from swarm.commands.compose.stack import Stack
from swarm.commands.services.image_digests import get_container
from swarm.commands.takeover.drift import list_containers
from swarm.model.addresses.subnets import BRIDGE_NAME_PREFIX
from swarm.model.compose_projects import ComposeProject, HostPath, HostPathKind, ProjectContainer, ProjectMount
from swarm.model.directory_content import DirectoryContent
from swarm.model.imported_settings import (
    add_imported_volumes,
    build_imported_mount,
    constrain_to_node,
    describe_node_dependency,
    is_anonymous,
    name_imported_volume,
)
from swarm.model.objects import Node
from swarm.model.placement.constraints import compile_constraints
from swarm.model.reports.views import VolumeView
from swarm.model.specs import Mount, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.states import MountType, Writers
from swarm.model.text.quantities import format_size
from swarm.model.volumes.mounts import find_local_volumes, is_writable_data_mount
from swarm.model.volumes.project_paths import get_project_path
from swarm.model.volumes.writers import MANY_WRITERS_HINT, resolve_writers

_NETWORKS_WITHOUT_NAMES = ("bridge", "host", "none")
"""The engine's own networks, on which containers do not find each other by name."""


@frozen
class DirectoryCopy:
    """A directory of the node that becomes the data of a volume."""

    source: str
    volume: str
    size_bytes: int = 0
    origin: str = ""
    """The source, as the user knows it."""


@define
class DataPlan:
    """The final stack, and what must happen to the project's data before it is deployed."""

    stack: Stack
    adopted: list[str] = field(factory=list)
    copies: list[DirectoryCopy] = field(factory=list)
    problems: list[str] = field(factory=list)
    changes: list[str] = field(factory=list)
    """The differences that the user must accept, as in `drift.find_changes`."""
    remarks: list[str] = field(factory=list)
    report: PathReport = field(factory=PathReport)

    @property
    def volumes(self) -> list[str]:
        return [*self.adopted, *(copy.volume for copy in self.copies)]


def list_paths_to_survey(stack: Stack, project: ComposeProject) -> set[str]:
    """Return the node's paths that `plan_data` needs to know."""
    paths = set(_locate_project_volumes(stack).values())
    for spec in stack.services:
        for _, old, new in _match_mounts(project, spec):
            if old.is_anonymous or (new is not None and _needs_copy(spec, old, new)):
                paths |= {old.path, _find_copy_root(old, new) if new else ""}
    return paths - {""}


def plan_data(
    stack: Stack, project: ComposeProject, found: Mapping[str, HostPath], known: Sequence[VolumeView]
) -> DataPlan:
    """Return the plan for a stack whose project paths are resolved. `known` are the cluster's volumes."""
    plan, names = DataPlan(stack), dict[str, str]()
    specs = [_name_anonymous_volumes(plan, project, spec, found, names) for spec in stack.services]
    shipped = {
        (use.service, normpath(use.target)) for it in stack.paths if it.kind is PathKind.FILES for use in it.uses
    }
    for spec in specs:
        for container, old, new in _match_mounts(project, spec):
            if (spec.name, old.target) not in shipped:
                _plan_mount(plan, spec, container, old, new, found)
    # No container shows where the data is if a service has none, or if a path is mounted within another one's volume.
    for name, path in _locate_project_volumes(stack).items():
        if name not in plan.volumes and found[path].kind is HostPathKind.DIRECTORY:
            plan.copies.append(DirectoryCopy(path, name, found[path].size_bytes, path))
    # Inner directories go first: once the outer volume exists, a second run would take them for parts of it.
    plan.copies.sort(key=lambda copy: (-copy.source.count("/"), copy.volume))
    # A volume whose service has no container, such as one that was removed after it had run, may have data too.
    named = {name for spec in specs for name in find_local_volumes(spec)}
    plan.adopted += sorted(named.intersection(project.volumes).difference(plan.volumes))
    plan.stack = evolve(stack, services=tuple([_keep_on_node(plan, project, spec) for spec in specs]))
    _check_volume_names(plan, project, known)
    plan.problems += [
        *_find_other_writers(plan, project),
        *_find_shared_binds(plan, project),
        *_find_node_problems(plan, project),
    ]
    _check_absolute_paths(plan)
    plan.changes += _find_separated_containers(project)
    return plan


# --- mounts --------------------------------------------------------------------------------------------------------
def _match_mounts(
    project: ComposeProject, spec: ServiceSpec
) -> Iterator[tuple[ProjectContainer, ProjectMount, Mount | None]]:
    """Yield each mount of the service's containers, with the stack's mount at the same place."""
    by_target = {normpath(mount.target): mount for mount in get_mounts(spec)}
    for container in list_containers(project, spec):
        for mount in container.mounts:
            yield container, mount, by_target.get(mount.target)


def _locate_project_volumes(stack: Stack) -> dict[str, str]:
    """Return the node's path for each volume that stands for a project path."""
    paths = {path.key: path.path for path in stack.paths}
    mounts = (mount for spec in stack.services for mount in get_mounts(spec))
    return {mount.source: paths[key] for mount in mounts if (key := get_project_path(mount)) in paths}


def _is_tracked(spec: ServiceSpec, mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and mount.source in find_local_volumes(spec)


def _needs_copy(spec: ServiceSpec, old: ProjectMount, new: Mount) -> bool:
    return _is_tracked(spec, new) and new.source != old.volume


def _find_copy_root(old: ProjectMount, new: Mount) -> str:
    """Return the directory that the whole volume corresponds to, or an empty string if there is none."""
    suffix = f"/{normpath(new.subpath)}" if new.subpath else ""
    return old.path.removesuffix(suffix) if old.path.endswith(suffix) else ""


def _name_anonymous_volumes(
    plan: DataPlan, project: ComposeProject, spec: ServiceSpec, found: Mapping[str, HostPath], names: dict[str, str]
) -> ServiceSpec:
    """Return the spec with a named volume for each anonymous one that has files. `names` collects the new names, so
    that services that share a volume through `volumes_from` still do.
    """
    count = len(list_containers(project, spec))
    is_single = count == 1 and (isinstance(spec.mode, ReplicatedJob) or spec.mode == Replicated(1))
    mounts = []
    for container, old, new in _match_mounts(project, spec):
        if not old.is_anonymous or not (new is None or is_anonymous(new)):
            continue
        content, where = found[old.path].content, f"the anonymous volume at {old.target} of {container.name}"
        if content is DirectoryContent.EMPTY:
            continue
        if is_single:
            name = names.setdefault(old.volume, name_imported_volume(project.name, container.service, old.target))
            mounts.append(build_imported_mount(project.name, name, old.target, is_read_only=not old.is_writable))
        else:
            plan.changes.append(f"{where} holds {content.description}, but replicas start with empty volumes")
    return add_imported_volumes(spec, mounts)


def _plan_mount(
    plan: DataPlan,
    spec: ServiceSpec,
    container: ProjectContainer,
    old: ProjectMount,
    new: Mount | None,
    found: Mapping[str, HostPath],
) -> None:
    origin = f"volume {old.volume}" if old.volume and not old.is_anonymous else old.path
    origin = f"the anonymous volume at {old.target} of {container.name}" if old.is_anonymous else origin
    if new is not None and _needs_copy(spec, old, new):
        _plan_copy(plan, old, new, origin, found)
    elif new is not None and new.source == (old.volume or old.path):
        if _is_tracked(spec, new) and new.source not in plan.adopted:
            plan.adopted.append(new.source)
    elif new is not None and new.type is MountType.BIND and normpath(new.source) == old.path:
        pass
    elif old.is_anonymous and (new is None or is_anonymous(new) or found[old.path].content is DirectoryContent.EMPTY):
        pass  # see `_name_anonymous_volumes`
    elif old.is_writable or new is not None:
        instead = f"{new.source or new.type.value} instead of" if new else "nothing in place of"
        plan.changes.append(f"the file mounts {instead} {origin} at {old.target} of {spec.name}")


def _plan_copy(plan: DataPlan, old: ProjectMount, new: Mount, origin: str, found: Mapping[str, HostPath]) -> None:
    root = _find_copy_root(old, new)
    earlier = next((copy for copy in plan.copies if copy.volume == new.source), None)
    if not root or (root != old.path and found[old.path].is_link):
        plan.problems.append(f"{origin} is not the directory {new.subpath} within the data of volume {new.source}")
    elif found[root].kind is not HostPathKind.DIRECTORY:
        plan.problems.append(f"cannot copy {origin} into volume {new.source}: {root} is not a directory on the node")
    elif old.is_anonymous and found[root].content is DirectoryContent.EMPTY:
        pass  # the engine fills a new volume in the same way
    elif earlier is None:
        plan.copies.append(
            DirectoryCopy(root, new.source, found[root].size_bytes, origin if root == old.path else root)
        )
    elif earlier.source != root:
        plan.problems.append(f"volume {new.source} cannot hold both {earlier.origin} and {origin}")


def _keep_on_node(plan: DataPlan, project: ComposeProject, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec, constrained to the project's node if it needs that node and no volume takes it there."""
    reason = describe_node_dependency(spec)
    if not reason or not find_local_volumes(spec).isdisjoint(plan.volumes):
        return spec
    if not isinstance(spec.mode, Replicated | ReplicatedJob):
        return spec
    if (constrained := constrain_to_node(spec, project.hostname)) != spec:
        plan.remarks.append(f"{spec.name} runs only on {project.hostname} for as long as {reason}")
    return constrained


# --- checks --------------------------------------------------------------------------------------------------------
def find_unmet_constraints(plan: DataPlan, node: Node) -> Iterator[str]:
    """Yield a problem for each service whose data is on the project's node, but that may not run there."""
    for spec in plan.stack.services:
        volumes = sorted(find_local_volumes(spec).intersection(plan.volumes))
        if volumes and not compile_constraints(spec.task.placement.constraints).matches(node):
            yield (
                f"the constraints of {spec.name}, which Compose ignores, exclude {node.description.hostname}, where "
                f"volume {volumes[0]} will be; change `deploy.placement.constraints`"
            )


def describe_undo_obstacles(plan: DataPlan, project: ComposeProject) -> Iterator[str]:
    """Yield a remark if an undo may be unable to copy the stack's writes back, and would then leave the project stopped."""
    size_bytes = sum(copy.size_bytes for copy in plan.copies)
    outcome = "if the stack fails after writing to a copy, the project stays stopped unless you pass --no-copy-back"
    if plan.copies and not project.can_copy_back:
        yield f"{project.hostname} or the leader runs an older version of swarm, which copies no writes back; {outcome}"
    elif project.free_bytes is not None and size_bytes <= project.free_bytes < 2 * size_bytes:
        yield f"{project.hostname} may lack another {format_size(size_bytes)} to copy the stack's writes back; {outcome}"


def _check_volume_names(plan: DataPlan, project: ComposeProject, known: Sequence[VolumeView]) -> None:
    """Record a problem for each volume that the cluster already uses for other data."""
    copied, ours = {copy.volume for copy in plan.copies}, project.record.volumes if project.record else ()
    is_unfinished = project.record is not None and project.record.is_unfinished
    for view in known:
        name, nodes = view.volume.name, view.volume.nodes
        if name not in plan.volumes:
            continue
        is_here = set(nodes) <= {project.node_id}
        if view.services:
            plan.problems.append(f"volume {name} is used by {', '.join(view.services)}; give it another `name:`")
        elif not is_here or (name in copied and nodes and not (is_unfinished and name in ours)):
            plan.problems.append(
                f"the cluster already has a volume {name} on {', '.join(view.homes)}; if the project's data is to "
                f"take its place, run `swarm volume rm {name}`, which deletes no files"
            )
    for copy in plan.copies:
        if copy.volume in project.mounted_volumes or copy.volume in plan.adopted:
            plan.problems.append(f"volume {copy.volume} has data of its own, so it cannot receive {copy.origin}")
        elif copy.volume in project.volumes:
            plan.remarks.append(
                f"{project.hostname} already has a volume {copy.volume}, perhaps from an earlier attempt; its data is "
                f"not used, and is kept as {copy.volume}.lost-DATE"
            )


def _find_other_writers(plan: DataPlan, project: ComposeProject) -> Iterator[str]:
    """Yield a problem for each container outside of the project that uses its data, and that the import would leave."""
    for other in project.others:
        for mount in other.mounts:
            copies = (it for it in plan.copies if _is_within(mount.path, [it.source]) or mount.volume == it.volume)
            if (copy := next(copies, None)) is not None and mount.is_writable:
                yield f"container {other.name} also writes to {mount.path}; stop it with `docker stop {other.name}`"
            elif copy is not None:
                plan.remarks.append(f"container {other.name} reads {mount.path}, which the stack will not update")
            elif mount.is_writable and mount.volume in plan.adopted:
                yield f"container {other.name} also writes to volume {mount.volume}; stop it with `docker stop {other.name}`"
            else:
                plan.remarks += _describe_enclosed_copies(plan, f"container {other.name}", mount.path)


def _find_shared_binds(plan: DataPlan, project: ComposeProject) -> Iterator[str]:
    """Yield a problem for each bind mount or share at which a task would wait for another container (`foreign_writers.py`)."""
    writers = {
        it.volume or it.path: other.name
        for other in project.others
        if not other.is_task
        for it in other.mounts
        if it.is_writable
    }
    for spec in plan.stack.services:
        for mount in filter(is_writable_data_mount, get_mounts(spec)):
            writer = writers.get(normpath(mount.source))
            if (
                writer
                and mount.source not in plan.volumes
                and resolve_writers(mount, get_container(spec)) is not Writers.MANY
            ):
                yield f"{spec.name} cannot start while container {writer} writes to {mount.source}; {MANY_WRITERS_HINT}"


def _check_absolute_paths(plan: DataPlan) -> None:
    """Record each service that would go on using a copied directory through a bind mount of an absolute path."""
    sources, relative = [copy.source for copy in plan.copies], {path.path for path in plan.stack.paths}
    for spec in plan.stack.services:
        binds = {normpath(mount.source) for mount in get_mounts(spec) if mount.type is MountType.BIND}
        for path in sorted(binds - relative):
            if _is_within(path, sources):
                plan.problems.append(
                    f"{spec.name} mounts {path}, which the other services stop using once it is copied into a volume; "
                    "write that source as they do, such as `./data`"
                )
            else:
                plan.remarks += _describe_enclosed_copies(plan, spec.name, path)


def _describe_enclosed_copies(plan: DataPlan, user: str, path: str) -> list[str]:
    """Return a remark if a mount, such as that of a backup tool, has copied directories within it."""
    inner = [it.source for it in plan.copies if it.origin == it.source and _is_within(it.source, [path])]
    return [f"{user} mounts {path}, in which the stack will no longer use {', '.join(inner)}"] if inner else []


def _is_within(path: str, directories: Collection[str]) -> bool:
    return any(f"{path}/".startswith(f"{directory}/") for directory in directories)


def _find_node_problems(plan: DataPlan, project: ComposeProject) -> Iterator[str]:
    if project.obstacle:
        yield project.obstacle
    for container in project.containers:
        if container.is_paused:
            yield f"container {container.name} is paused; run `docker unpause {container.name}`"
    size_bytes = sum(copy.size_bytes for copy in plan.copies)
    if project.free_bytes is not None and size_bytes > project.free_bytes:
        yield (
            f"the copies need {format_size(size_bytes)}, but the volumes' disk on {project.hostname} has room for "
            f"{format_size(project.free_bytes)}; free some space, or keep a directory in place with `x-paths: {{./PATH: bind}}`"
        )
    taken = [(network.name, ip_network(it, strict=False)) for network in project.networks for it in network.subnets]
    for wanted in plan.stack.networks:
        for subnet in filter(None, (wanted.subnet, wanted.subnet_ipv6)):
            if holder := next((name for name, it in taken if it.overlaps(ip_network(subnet, strict=False))), ""):
                yield (
                    f"network {wanted.name} needs the subnet {subnet}, which Compose's network {holder} keeps in case "
                    "the import fails; remove `ipam` from the file"
                )


def _find_separated_containers(project: ComposeProject) -> Iterator[str]:
    """Yield a change for each network that the project shares with other containers, such as a proxy or a database."""
    networks = {name for it in filter(project.was_running, project.containers) for name in it.networks}
    for network in sorted(networks.difference(_NETWORKS_WITHOUT_NAMES)):
        names = [other.name for other in project.others if network in other.networks]
        if names and not network.removeprefix(BRIDGE_NAME_PREFIX).isdecimal():  # tasks stay on the cluster's networks
            yield f"the services leave Docker's network {network}, and so lose contact with {', '.join(names)}"
