"""Defines what a path of a Compose project, such as `./data`, means in the cluster, and how its data enters a volume."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from enum import StrEnum
from posixpath import normpath
from typing import TypeAlias

from attrs import evolve

from swarm.classes import frozen
from swarm.model.compose_projects import ImportAction, ImportStep
from swarm.model.ids import NEVER, Instant, NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, Global, GlobalJob, Mount, ServiceSpec
from swarm.model.states import MountType
from swarm.model.visibility import Redacted, Shown
from swarm.model.volumes.mounts import is_data_path, is_local_volume

PATH_LABEL = "swarm.path"
"""The label of a volume, or of shipped files, that holds the path as the project sees it.

Such a volume starts like a new directory on a host: it hides what the image has at its mount point, and the container's
user can write to it. This is a label so that older nodes accept it. They treat the volume like any other.
"""
PLAIN_NAME_LENGTH_MAX = 47
"""The maximum length of a name without its digest. A config's name has at most 64 characters, including any suffix."""
_DIGEST_LENGTH = 8
_PLAIN_COMPONENT_PATTERN = re.compile(r"[a-z0-9]+(?:[._-][a-z0-9]+)*")
_RESERVED_SUFFIX_PATTERN = re.compile(rf"(-[0-9a-f]{{{_DIGEST_LENGTH}}}|\.part[0-9]+)\Z")
"""The endings of names with a digest, and of the further parts of shipped files."""


def name_path(stack: str, key: str, *, with_digest: bool = False) -> str:
    """Return the name of a project path's volume or files: `shop_data` for `./data`, and `shop_db__data` for `./db/data`.

    A key that cannot be read back from such a name also gets its digest, so different keys have different names. The
    name is how a later deploy finds the data, so this function must never change.
    """
    components = key.removeprefix("./").split("/")
    words = [".".join(re.findall(r"[a-z0-9]+(?:[_-][a-z0-9]+)*", component.lower())) for component in components]
    name = f"{stack}_{'__'.join(filter(None, words)) or 'path'}"
    is_plain = all(map(_PLAIN_COMPONENT_PATTERN.fullmatch, components)) and not _RESERVED_SUFFIX_PATTERN.search(name)
    if is_plain and len(name) <= PLAIN_NAME_LENGTH_MAX and not with_digest:
        return name
    from hashlib import sha256  # loads OpenSSL, which most commands do not need

    digest = sha256(f"{stack}\0{key}".encode(errors="replace")).hexdigest()[:_DIGEST_LENGTH]
    # The stack's name stays whole, because a deployer owns only the names that begin with it.
    return f"{name[: max(PLAIN_NAME_LENGTH_MAX, len(stack) + 2)]}-{digest}"


class PathKind(StrEnum):
    """What a project path becomes."""

    VOLUME = "volume"
    FILES = "files"
    """A read-only copy of the file or directory, which belongs to the release."""
    BIND = "bind"


Place: TypeAlias = tuple[PathKind, str, str, str]
"""What a spec shows of a `PathRecord`: its kind, source, root and subpath."""


@frozen
class PathRecord:
    """A meaning of a project path."""

    key: Shown[str]
    """The path as every checkout spells it, such as `./data`."""
    kind: Shown[PathKind]
    source: Shown[str]
    """The volume's name, the host path, or the name of the shipped files."""
    root: Shown[str] = ""
    """For a volume, the key that the whole volume stands for."""
    subpath: Shown[str] = ""
    creates_source: Shown[bool] = False
    """Whether the engine creates a bind mount's source although the file does not say so."""
    is_written: Shown[bool] = False
    """Whether any service has ever mounted the source writable."""
    origin: Shown[str] = ""
    """The host path from which the volume got its data, and to which no rollback returns."""

    @property
    def place(self) -> Place:
        return self.kind, self.source, self.root, self.subpath

    def build_mount(self, stack: str, bind: Mount) -> Mount:
        """Return the mount of this record's volume that takes the place of a bind mount."""
        labels = {STACK_LABEL: stack, PATH_LABEL: self.root}
        return Mount(
            bind.target,
            self.source,
            read_only=bind.read_only,
            labels=labels,
            subpath=self.subpath,
            writers=bind.writers,
        )


@frozen
class PathCopy:
    """The copy of a host directory into a volume. A client sets only the first four fields."""

    volume: str
    source: str
    node_id: NodeId
    hostname: str
    release: int = 0
    started_at: Instant = NEVER
    """The time since which the release has waited for the writers to stop."""
    attempt: str = ""
    """A random ID, from the moment at which no task writes to the directory."""
    is_staged: bool = False
    error: str = ""

    @property
    def staging_id(self) -> str:
        return self.build_step("").staging_id

    def build_step(self, stack: str) -> ImportStep:
        """Return the step that makes the node carry out the current attempt."""
        return ImportStep(f"{stack}/{self.volume}", ImportAction.COPY_PATH, self.attempt, self.source, self.volume)

    def is_written_by(self, spec: ServiceSpec) -> bool:
        """Return whether a spec may write to the directory. A monitoring agent that mounts one of its parents does not."""
        is_global = isinstance(spec.mode, Global | GlobalJob)
        return any(
            is_within(it.source, self.source)
            or (is_within(self.source, it.source) and is_data_path(it.source) and not is_global)
            for it in list_binds(spec)
            if not it.read_only
        )


@frozen
class CopyCheck:
    """The node that can copy a directory, or the obstacle. There is neither if no node has the directory."""

    node_id: Shown[NodeId] = NodeId("")
    hostname: Shown[str] = ""
    obstacle: Redacted[str] = ""
    remedy: Redacted[str] = ""
    is_permanent: Shown[bool] = False
    """Whether trying again will not help. Only then does `--yes` deploy without the copy."""


def get_project_path(mount: Mount) -> str:
    """Return the project path that a mount's volume stands for, or an empty string."""
    return mount.labels.get(PATH_LABEL, "") if is_local_volume(mount) else ""


def find_volume_path(specs: Iterable[ServiceSpec], name: str) -> str:
    """Return the project path for which these services mount a volume, or an empty string."""
    containers = [spec.task.runtime for spec in specs if isinstance(spec.task.runtime, ContainerSpec)]
    mounts = [mount for it in containers for mount in it.mounts if mount.source == name and STACK_LABEL in mount.labels]
    return max(map(get_project_path, mounts), default="")


def is_within(path: str, directory: str) -> bool:
    """Return whether an absolute path is a directory, or lies in it."""
    return f"{normpath(path)}/".startswith(normpath(directory).rstrip("/") + "/")


def _get_mounts(spec: ServiceSpec) -> tuple[Mount, ...]:
    return spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()


def list_binds(spec: ServiceSpec) -> list[Mount]:
    return [mount for mount in _get_mounts(spec) if mount.type is MountType.BIND]


def _get_place(mount: Mount) -> Place:
    if mount.type is MountType.BIND:
        return PathKind.BIND, mount.source, "", ""
    return PathKind.VOLUME, mount.source, get_project_path(mount), mount.subpath


def map_used_places(specs: Iterable[ServiceSpec]) -> dict[Place, bool]:
    """Return the places that the specs use, each with whether any of them may write to it."""
    places: dict[Place, bool] = {}
    for spec in specs:
        places |= {(PathKind.FILES, use.name, "", ""): False for use in spec.task.files}
        for mount in _get_mounts(spec):
            places[_get_place(mount)] = places.get(_get_place(mount), False) or not mount.read_only
    return places


def list_current_records(records: Iterable[PathRecord]) -> list[PathRecord]:
    """Return the first record of each path."""
    current: dict[str, PathRecord] = {}
    for record in records:
        current.setdefault(record.key, record)
    return list(current.values())


def replace_origins(spec: ServiceSpec, records: Iterable[PathRecord]) -> ServiceSpec:
    """Return the spec of a stack's service with each record's volume in place of the bind mounts of its origin."""
    by_origin = {(PathKind.BIND, record.origin, "", ""): record for record in records if record.origin}
    return _replace_mounts(spec, by_origin, lambda record, mount: record.build_mount(spec.labels[STACK_LABEL], mount))


def restore_origins(spec: ServiceSpec, records: Iterable[PathRecord]) -> ServiceSpec:
    """Return the spec with a bind mount of each record's origin in place of its volume."""

    def bind(record: PathRecord, mount: Mount) -> Mount:
        return Mount(mount.target, record.origin, MountType.BIND, mount.read_only, writers=mount.writers)

    return _replace_mounts(spec, {record.place: record for record in records if record.origin}, bind)


def _replace_mounts(
    spec: ServiceSpec, records: dict[Place, PathRecord], convert: Callable[[PathRecord, Mount], Mount]
) -> ServiceSpec:
    runtime = spec.task.runtime
    if not records or not isinstance(runtime, ContainerSpec):
        return spec
    mounts = [convert(record, it) if (record := records.get(_get_place(it))) else it for it in runtime.mounts]
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, mounts=tuple(mounts))))
