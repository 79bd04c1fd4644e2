"""Decides which missing sources of bind mounts a deploy creates, as Docker Compose would. Pure.

In a cluster, a missing directory may mean that the data is on another node, or on a disk that is not mounted. So a
directory is created only if all of these hold:

1. The Compose file allows creating it, and the mount does not seem to be for a file.
2. Every service that mounts it can run on only one node, the same for all. A node that is down or drained counts.
3. No stored revision or release mounts it or anything inside it, and no node has a record of data there.
4. It would not replace data that a service has at that mount point, as a mistyped path would.
5. No service that has to start first may create it.
6. The node finds no sign of an unmounted disk (`ports/volumes/bind_sources.py`).

The deploy creates the directory once, and the spec still requires it. A task therefore never starts on a new, empty
directory after a reboot, which it would with `create_host_path: true`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from posixpath import normpath

from attrs import evolve

from swarm.model.features import Feature
from swarm.model.host_paths import get_host_path, list_created_paths, list_required_paths
from swarm.model.ids import NodeId, Slot
from swarm.model.path_records import is_within
from swarm.model.reports.blockers import Blocker
from swarm.model.reports.host_checks import NewDirectory, PathFacts
from swarm.model.specs import Mount, Replicated, ServiceSpec
from swarm.model.states import MountType, NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import is_data_path
from swarm.plan.blockers.forecast import find_data_nodes, may_create_path
from swarm.plan.images.needs import iter_release_specs
from swarm.plan.losses.locations import get_mounts
from swarm.plan.nodes.host_paths import list_binding_nodes, may_have_engine
from swarm.plan.scheduler.requirements import build_requirements

LOG_DIRECTORY = "/var/log/"
"""The only system directory below which a deploy creates directories. In the others, a missing path usually means a
missing file or program.
"""


def plan_directories(
    before: StoreView,
    after: StoreView,
    specs: Sequence[ServiceSpec],
    creatable: Collection[str],
    facts: Mapping[NodeId, PathFacts],
) -> dict[NodeId, tuple[NewDirectory, ...]]:
    """Return the directories to create, by node. `after` is the state with the validated `specs` applied, and
    `creatable` holds the paths that the Compose file allows creating.
    """
    missing = {path for reply in facts.values() for path in reply.missing}.intersection(creatable)
    if not missing:
        return {}
    used = set(_iter_used_paths(before))
    protected = used | {path for spec in specs for path in list_required_paths(spec)}.difference(creatable)
    planned: dict[NodeId, tuple[NewDirectory, ...]] = {}
    for path in sorted(missing):
        users = [spec for spec in specs if path in list_required_paths(spec)]
        nodes = {id for spec in users for id in _list_possible_nodes(after, spec)}
        node = after.node(nodes.pop()) if len(nodes) == 1 else None
        if node is None or node.description.version < Feature.CREATED_DIRECTORIES:
            continue
        if path not in facts.get(node.id, PathFacts()).missing or any(is_within(it, path) for it in used):
            continue
        if all(_may_start_empty(spec, path, specs) and not _replaces_data(before, spec, path) for spec in users):
            parents = tuple(sorted(it for it in protected if is_within(path, it)))
            planned[node.id] = (*planned.get(node.id, ()), NewDirectory(path, parents))
    return planned


def assume_directories(
    facts: Mapping[NodeId, PathFacts], created: Mapping[NodeId, Collection[str]]
) -> dict[NodeId, PathFacts]:
    """Return the nodes' path facts as they will be once the `created` directories and their parents exist."""
    updated = dict(facts)
    for id, paths in created.items():
        new = [it for it in facts[id].missing if any(is_within(path, it) for path in paths)]
        updated[id] = PathFacts((*facts[id].present, *new), tuple([it for it in facts[id].missing if it not in new]))
    return updated


def explain_refusal(blocker: Blocker, specs: Sequence[ServiceSpec], refusals: Mapping[str, str]) -> Blocker:
    """Return the blocker, extended with the reason why its directory was not created if `refusals` has one."""
    mounts = [mount for spec in specs if spec.name == blocker.service for mount in get_mounts(spec)]
    path = next((get_host_path(mount) for mount in mounts if mount.target == blocker.entry), "")
    if blocker.key != "volumes" or path not in refusals:
        return blocker
    return evolve(blocker, text=f"{blocker.text}; {path} was not created, because {refusals[path]}")


def _iter_used_paths(view: StoreView) -> Iterator[str]:
    """Yield the host paths at which some service may have had data."""
    specs = [revision.spec for service in view.services() for revision in view.revisions_of(service.id)]
    for spec in (*specs, *(spec for _, spec in iter_release_specs(view))):
        yield from (*list_required_paths(spec), *list_created_paths(spec))
    for record in view.data_mounts.all():
        if record.has_data and (path := record.device or record.source).startswith("/"):
            yield path


def _list_possible_nodes(view: StoreView, spec: ServiceSpec) -> list[NodeId]:
    """Return the nodes that could run the service now, or once they have recovered."""
    service, matcher = view.get_service_by_name(spec.name), build_requirements(spec, view.networks).matcher
    held = find_data_nodes(view, service, Slot(1)) if service is not None and spec.mode == Replicated(1) else None
    return [
        node.id
        for node in list_binding_nodes(view)
        if matcher.matches(node)
        and (not held or node.id in held)
        and (node.status.state is not NodeState.READY or node.description.silent or may_have_engine(view, node))
    ]


def _may_start_empty(spec: ServiceSpec, path: str, specs: Sequence[ServiceSpec]) -> bool:
    """Return True if an empty directory is a plausible source for each of the service's mounts of `path`."""
    awaited = {dependency.service for dependency in spec.after}
    if any(may_create_path(other, path, specs) for other in specs if other.name in awaited):
        return False
    mounts = [mount for mount in get_mounts(spec) if get_host_path(mount) == path]
    is_allowed = is_data_path(path) or path.startswith(LOG_DIRECTORY)
    return is_allowed and bool(mounts) and all(map(_expects_directory, mounts))


def _replaces_data(view: StoreView, spec: ServiceSpec, path: str) -> bool:
    """Return True if the service has had data from another source where it now mounts `path`."""
    targets = {normpath(mount.target) for mount in get_mounts(spec) if get_host_path(mount) == path}
    service = view.get_service_by_name(spec.name)
    shipped = {it.container_path for it in service.spec.task.files} if service else set()
    shipped -= {it.container_path for it in spec.task.files}
    if any(is_within(file, target) for file in shipped for target in targets):
        return True
    return any(it.has_own_data and it.target in targets for it in view.data_mounts.list_for_service(spec.name))


def _expects_directory(mount: Mount) -> bool:
    """Return False if the mount seems to provide a file or a configuration. Docker Compose creates a directory in place
    of a missing file, which then keeps the user from creating the file.
    """
    has_extension = PurePosixPath(mount.target).suffix not in ("", ".d")
    is_configuration = mount.read_only and mount.target.startswith("/etc/")
    return mount.type is MountType.BIND and not (has_extension or is_configuration)
