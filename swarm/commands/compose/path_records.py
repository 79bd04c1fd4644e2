"""Finds what a stack's project paths have meant so far. Pure.

The cluster records that (`plan/stacks/path_records.py`), except for stacks that an older client or leader deployed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from posixpath import isabs, normpath

from attrs import field

from swarm.classes import frozen
from swarm.commands.compose.project_paths import ProjectPath, find_subpath, get_ending, get_mounts, name_path
from swarm.commands.compose.stack import Stack
from swarm.model.path_records import list_binds, map_used_places
from swarm.model.specs import BIND_CREATE_SOURCE, Mount, ServiceSpec
from swarm.model.stacks import PathKind, PathRecord
from swarm.model.states import MountType
from swarm.model.volumes.mounts import is_writable_data_mount
from swarm.model.volumes.project_paths import get_project_path


@frozen
class ClusterFacts:
    """What the cluster has, as far as it affects the choices for one stack."""

    services: tuple[ServiceSpec, ...] = ()
    """The stack's deployed services."""
    volumes: Mapping[str, str] = field(factory=dict)
    """The names of all volumes, each with the project path that it was created for, if any."""
    foreign_volumes: frozenset[str] = frozenset()
    """The names of the volumes that other stacks declare."""
    files: Mapping[str, bool] = field(factory=dict)
    """The names of all secrets and configs, each with whether it holds shipped files."""
    has_older_nodes: bool = False
    """Whether a node is too old to say which paths it has, and to create a volume's subpaths."""
    subpath_support: frozenset[bool] = frozenset()
    """Whether the nodes' engines can mount a volume's subpath. It has both values if only some can."""
    has_held_nodes: bool = False
    """Whether a node counts as too old only because an upgrade has not been finalized."""
    records: tuple[PathRecord, ...] = ()
    """The current record of each project path, followed by records of the host directories that removed services wrote
    to. The key of a host directory's record is its mount point.
    """
    filled_volumes: frozenset[str] = frozenset()
    """The names of the volumes that have data, or may have."""
    private_paths: frozenset[str] = frozenset()
    """See `StackPaths.private_paths`."""
    shipped_secrets: frozenset[str] = frozenset()
    """The names of the stack's secrets that hold shipped files."""


def find_records(stack: Stack, facts: ClusterFacts) -> dict[str, PathRecord]:
    """Return the record of each path by key, including paths that the file no longer has.

    A record of a volume that no service mounts for that path is ignored if the volume was removed or now has another
    use.
    """
    used = map_used_places(facts.services)
    by_name = {source for kind, source, root, _ in used if kind is PathKind.VOLUME and not root}
    free = facts.volumes.keys() - by_name.intersection(stack.declared_volumes) - facts.foreign_volumes
    records: dict[str, PathRecord] = {}
    for record in (*(it for it in facts.records if not isabs(it.key)), *_derive_records(stack, facts)):
        if record.kind is not PathKind.VOLUME or record.place in used or record.source in free:
            records.setdefault(record.key, record)
    return records


def _derive_records(stack: Stack, facts: ClusterFacts) -> Iterator[PathRecord]:
    """Yield the records that can be inferred from the deployed specs and the volumes, each path's likeliest record first."""
    used = map_used_places(facts.services)
    for path in stack.paths:
        names = [name_path(stack.name, path.key, with_digest=with_digest) for with_digest in (False, True)]
        # Search the path's current users first. A service that was removed from the file may still use an earlier choice.
        users = {use.service for use in path.uses}
        for specs in ([spec for spec in facts.services if spec.name in users], facts.services):
            for mount in (mount for spec in specs for mount in get_mounts(spec)):
                if (root := get_project_path(mount)) and find_subpath(root, path.key) == mount.subpath:
                    yield PathRecord(path.key, PathKind.VOLUME, mount.source, root, mount.subpath)
            binds = [(spec.name, mount) for spec in specs for mount in list_binds(spec)]
            for source, creates in _match_binds(stack, path, binds):
                is_written = used[PathKind.BIND, source, "", ""]
                yield PathRecord(path.key, PathKind.BIND, source, creates_source=creates, is_written=is_written)
            shipped = (use.name for it in specs for use in it.task.files if facts.files.get(use.name))
            yield from (PathRecord(path.key, PathKind.FILES, name) for name in shipped if name in names)
    yield from (PathRecord(root, kind, source, root) for kind, source, root, _ in used if root)
    for with_digest in (True, False):
        for name, key in facts.volumes.items():
            if key and name == name_path(stack.name, key, with_digest=with_digest):
                yield PathRecord(key, PathKind.VOLUME, name, key)
    # Skip paths that have a record. If a path's volume was removed, the path must not return to its old host directory.
    recorded = {record.key for record in facts.records}
    left = [("", Mount(it.key, it.source, MountType.BIND)) for it in facts.records if isabs(it.key)]
    for path in (path for path in stack.paths if path.key not in recorded):
        for source, _ in _match_binds(stack, path, left):
            yield PathRecord(path.key, PathKind.BIND, source, is_written=True)


def _match_binds(stack: Stack, path: ProjectPath, binds: Sequence[tuple[str, Mount]]) -> list[tuple[str, bool]]:
    """Return the sources of the bind mounts that may belong to a project path, each with whether the engine creates it.

    `binds` pairs each mount with its service's name. The directory of the earlier checkout is unknown, so a source also
    matches if it ends like the path, and either has the same mount point or belongs to a service that uses the path.
    """
    ending, in_file = get_ending(path.key), {mount.source for spec in stack.services for mount in get_mounts(spec)}
    others = tuple(it for other in stack.paths if other is not path if len(it := get_ending(other.key)) >= len(ending))
    targets, users = {normpath(use.target) for use in path.uses}, {use.service for use in path.uses}
    alike = [(name, it) for name, it in binds if it.source not in in_file and it.source.endswith(ending)]
    own = [it for name, it in alike if name in users and ending and is_writable_data_mount(it)]
    matches = [it for _, it in binds if it.source == path.path]
    matches += [it for _, it in alike if normpath(it.target) in targets]
    matches += [it for it in own if not it.source.endswith(others)]
    return [(mount.source, BIND_CREATE_SOURCE in mount.options) for mount in matches]
