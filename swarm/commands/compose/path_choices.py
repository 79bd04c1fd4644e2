"""Decides what each project path of a stack becomes: a bind mount, shipped files, or a volume. Pure.

The first rule that applies decides:

1. The file names the kind under `x-paths`.
2. The path is deployed, and stays what it is. A volume also counts while no service mounts it.
3. The path lies in another one that is a volume or a bind mount, and becomes a part of that.
4. A bind mount works: the user may create one, and a node has the path or would create it.
5. A volume with the path's name exists, because it was imported or restored.
6. The local content decides: something to ship, nothing (a new volume), or data that must be imported first.

The cluster keeps no separate record of these choices. They are read from the deployed specs and from the volumes, so they
cannot disagree with what runs, and a rollback restores them.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from posixpath import join, normpath
from typing import TypeAlias

from attrs import define, field

from swarm.classes import frozen
from swarm.commands.compose.project_paths import (
    PATHS_KEY,
    PathKind,
    ProjectPath,
    find_subpath,
    format_setting,
    get_mounts,
    name_path,
)
from swarm.commands.compose.stack import Stack
from swarm.model.reports.host_checks import PathLocation
from swarm.model.specs import BIND_CREATE_SOURCE, Mount, ServiceSpec
from swarm.model.states import MountType
from swarm.model.volumes.mounts import is_writable_data_mount
from swarm.model.volumes.project_paths import get_project_path
from swarm.ports.storage.local_sources import LocalSource, SourceKind

ExamineSource: TypeAlias = Callable[[ProjectPath, Collection[str]], LocalSource]
"""A function that reads a path on this machine, without the given subpaths."""
LocatePath: TypeAlias = Callable[[str], PathLocation | None]
"""A function that returns the nodes that have an absolute path, or None if the user may not create bind mounts."""

SUBPATH_ENGINE_MIN = 26
"""The first major version of Docker Engine that mounts a subpath of a volume."""
_WITHOUT_CONTENT = (SourceKind.MISSING, SourceKind.EMPTY)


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


@frozen
class VolumeChoice:
    """A path that is a volume, or a directory in the volume of the enclosing path `root`."""

    volume: str
    root: str
    subpath: str = ""

    def describe(self) -> str:
        return f"{self.subpath} in volume {self.volume}" if self.subpath else f"volume {self.volume}"


@frozen
class FilesChoice:
    name: str
    source: LocalSource


@frozen
class BindChoice:
    host_path: str
    creates_source: bool = False
    """Whether to create the source although the file does not say so."""
    unused: VolumeChoice | BindChoice | None = field(default=None, eq=False)
    """A volume or host directory that may hold this path's earlier data. The plan warns that it is not mounted."""


@frozen
class Refusal:
    reason: str
    """A phrase that follows the path's key."""
    remedy: str


Choice: TypeAlias = VolumeChoice | FilesChoice | BindChoice | Refusal


def choose_paths(stack: Stack, facts: ClusterFacts, examine: ExamineSource, locate: LocatePath) -> dict[str, Choice]:
    """Return the choice for each of the stack's project paths, by key. Enclosing paths come first."""
    chooser = _Chooser(stack, facts, examine, locate, find_stored_volumes(stack, facts))
    for path in sorted(stack.paths, key=lambda path: (path.key.count("/"), path.key)):
        chooser.choices[path.key] = chooser.choose(path)
    return chooser.choices


# --- what is deployed ----------------------------------------------------------------------------------------------
def find_stored_volumes(stack: Stack, facts: ClusterFacts) -> dict[str, str]:
    """Return the names of the volumes that were created for the stack's paths, by key, including former paths.

    A former path loses its volume while the stack uses that volume by name, or another stack uses it.
    """
    by_name = {mount.source for spec in facts.services for mount in get_mounts(spec) if not get_project_path(mount)}
    taken = by_name.intersection(stack.declared_volumes) | facts.foreign_volumes
    names = {
        key: name
        for with_digest in (False, True)
        for name, key in facts.volumes.items()
        if key and name not in taken and name == name_path(stack.name, key, with_digest=with_digest)
    }
    declared = {spec.name for spec in stack.services}
    for spec in sorted(facts.services, key=lambda spec: spec.name in declared):
        names |= {key: mount.source for mount in get_mounts(spec) if (key := get_project_path(mount))}
    return names


def name_volume(stack: Stack, facts: ClusterFacts, key: str) -> str:
    """Return the name for a path's own volume. It has a digest if the plain name belongs to something else."""
    plain, with_digest = name_path(stack.name, key), name_path(stack.name, key, with_digest=True)
    is_taken = (
        plain in (*stack.declared_volumes, *facts.foreign_volumes)
        or any(plain == path.volume for path in stack.paths)
        or facts.volumes.get(plain, "") not in ("", key)
    )
    return with_digest if is_taken or with_digest in facts.volumes else plain


def find_deployed_form(stack: Stack, facts: ClusterFacts, path: ProjectPath) -> Mount | str | None:
    """Return the deployed mount of a path, or the name under which it is shipped.

    A service that has left the file may still have an earlier form, so the services that use the path count first.
    """
    users = {use.service for use in path.uses}
    names = [name_path(stack.name, path.key, with_digest=with_digest) for with_digest in (False, True)]
    for specs in ([spec for spec in facts.services if spec.name in users], facts.services):
        mounts = [mount for spec in specs for mount in get_mounts(spec)]
        volumes = (it for it in mounts if (root := get_project_path(it)) and find_subpath(root, path.key) == it.subpath)
        shipped = (use.name for it in specs for use in it.task.files if use.name in names and facts.files.get(use.name))
        if form := next(volumes, None) or _find_deployed_bind(stack, path, specs) or next(shipped, None):
            return form
    return None


def _find_deployed_bind(stack: Stack, path: ProjectPath, specs: Sequence[ServiceSpec]) -> Mount | None:
    """Return the bind mount that stands for a path, even if it was deployed from another checkout.

    Earlier releases did not record the checkout, so such a mount is recognized by the end of its source.
    """
    binds = [mount for spec in specs for mount in get_mounts(spec) if mount.type is MountType.BIND]
    if same := next((mount for mount in binds if mount.source == path.path), None):
        return same
    in_file = {mount.source for spec in stack.services for mount in get_mounts(spec)}
    ending = get_ending(path.key)
    alike = [mount for mount in binds if mount.source not in in_file and mount.source.endswith(ending)]
    targets = {normpath(use.target) for use in path.uses}
    if at_target := next((mount for mount in alike if normpath(mount.target) in targets), None):
        return at_target
    # The same service may mount its data elsewhere now, unless the mount belongs to another path with such an ending.
    users = {use.service for use in path.uses}
    own = [mount for spec in specs if spec.name in users for mount in get_mounts(spec) if is_writable_data_mount(mount)]
    others = tuple(it for other in stack.paths if other is not path if len(it := get_ending(other.key)) >= len(ending))
    return next((mount for mount in alike if ending and mount in own and not mount.source.endswith(others)), None)


def get_ending(key: str) -> str:
    """Return the end of the absolute path that is the same in every checkout: `/db/data` for `../db/data`."""
    return "".join(f"/{name}" for name in key.removeprefix("~").split("/") if name not in ("", ".", ".."))


# --- the rules -----------------------------------------------------------------------------------------------------
@define
class _Chooser:
    stack: Stack
    facts: ClusterFacts
    examine: ExamineSource
    locate: LocatePath
    stored_volumes: Mapping[str, str]
    choices: dict[str, Choice] = field(factory=dict)
    _sources: dict[str, LocalSource] = field(factory=dict)

    def choose(self, path: ProjectPath) -> Choice:
        """Return the choice for a path whose enclosing paths are in `choices`."""
        deployed = find_deployed_form(self.stack, self.facts, path)
        mount = deployed if isinstance(deployed, Mount) else None
        if path.kind is PathKind.VOLUME:
            return self._check_volume(path, self._find_volume(path, mount) or self._make_volume(path))
        if path.kind is PathKind.FILES:
            return self._ship(path)
        if mount is not None and mount.type is MountType.BIND:
            return self._keep_bind(path, mount)
        if path.kind is PathKind.BIND:
            return BindChoice(path.path)
        if isinstance(deployed, str):
            return self._ship(path)
        if mount is not None or path.key in self.stored_volumes or isinstance(self._find_enclosing(path), VolumeChoice):
            return self._keep_volume(path, mount)
        return self._find_working_bind(path) or self._choose_by_content(path)

    def _keep_volume(self, path: ProjectPath, mount: Mount | None) -> Choice:
        volume, source = self._find_volume(path, mount) or self._make_volume(path), self._read(path)
        # A mounted directory leaves no file in its own place, so this one was only missing when the volume was chosen.
        # A subpath that is deployed may be a file itself.
        if source.kind is SourceKind.FILE and not (mount is not None and mount.subpath):
            return self._ship(path)
        if source.kind not in _WITHOUT_CONTENT and mount is None and not self._exists(volume.volume):
            return self._ship(path)  # the enclosing volume is new, and would not have this content
        return self._check_volume(path, volume)

    def _choose_by_content(self, path: ProjectPath) -> Choice:
        volume, source = self._make_volume(path), self._read(path)
        if source.kind in _WITHOUT_CONTENT or (
            volume.volume in self.facts.volumes and source.kind is not SourceKind.FILE
        ):
            return volume
        return self._ship(path)

    def _find_enclosing(self, path: ProjectPath) -> VolumeChoice | BindChoice | None:
        """Return the place of a path within the nearest enclosing path, if that is a volume or a bind mount."""
        places = {**{key: VolumeChoice(name, key) for key, name in self.stored_volumes.items()}, **self.choices}
        key = max((key for key in places if find_subpath(key, path.key)), key=len, default="")
        subpath = find_subpath(key, path.key) or ""
        match places.get(key):
            case VolumeChoice() as parent:
                return VolumeChoice(parent.volume, parent.root, join(parent.subpath, subpath))
            case BindChoice() as parent:
                return BindChoice(join(parent.host_path, subpath))
        return None

    # --- volumes ---------------------------------------------------------------------------------------------------
    def _find_volume(self, path: ProjectPath, mount: Mount | None) -> VolumeChoice | None:
        """Return the place that has the path's data, or that it must share with an enclosing path."""
        enclosing, own = self._find_enclosing(path), self._make_volume(path)
        if path.volume:
            return VolumeChoice(path.volume, path.key)
        if mount is not None and (root := get_project_path(mount)):
            parent = self.choices.get(root)  # the file may have given it another volume
            return VolumeChoice(
                parent.volume if isinstance(parent, VolumeChoice) else mount.source, root, mount.subpath
            )
        if name := self.stored_volumes.get(path.key):
            return VolumeChoice(name, path.key)
        if own.volume in self.facts.volumes or not isinstance(enclosing, VolumeChoice):
            return None
        # While there is no data, a volume of its own can be mounted into the enclosing one instead, on any node.
        avoids_subpaths = self.facts.has_older_nodes or False in self.facts.subpath_support
        return None if avoids_subpaths and not self._exists(enclosing.volume) else enclosing

    def _make_volume(self, path: ProjectPath) -> VolumeChoice:
        return VolumeChoice(name_volume(self.stack, self.facts, path.key), path.key)

    def _exists(self, name: str) -> bool:
        return name in self.facts.volumes or name in self.stored_volumes.values()

    def _check_volume(self, path: ProjectPath, choice: VolumeChoice) -> Choice:
        if self._read(path).kind is SourceKind.FILE and not choice.subpath:
            return Refusal("is a file, but a volume is a directory", "mount its directory instead")
        if choice.subpath and self.facts.subpath_support == {False}:
            name = name_volume(self.stack, self.facts, path.key)
            return Refusal(
                f"is a part of volume {choice.volume}, and mounting a part requires Docker Engine {SUBPATH_ENGINE_MIN}",
                f"upgrade the nodes' engines, or mount {choice.root} instead; to hide that part with a volume of its "
                f"own, set `{PATHS_KEY}: {{{path.key}: {{name: {name}}}}}`",
            )
        is_named = any(other.volume == choice.volume for other in self.stack.paths)
        if choice.volume not in self.stack.declared_volumes or is_named:
            return choice
        return Refusal(
            f"is stored in volume {choice.volume}, which the file also declares under `volumes`",
            f"give that volume another `name`, or share it with `{PATHS_KEY}: {{{choice.root}: {{name: {choice.volume}}}}}`",
        )

    # --- bind mounts -----------------------------------------------------------------------------------------------
    def _keep_bind(self, path: ProjectPath, mount: Mount) -> BindChoice | Refusal:
        """Keep a deployed bind mount. It follows another checkout only if that has content, and a node has it."""
        is_created = BIND_CREATE_SOURCE in mount.options and isinstance(self._find_enclosing(path), BindChoice)
        if path.kind is None and (volume := self._find_volume(path, None)) and self._exists(volume.volume):
            if mount.source != path.path:
                return self._refuse_ambiguous_bind(path, mount, volume)
            return BindChoice(mount.source, is_created, unused=volume)
        has_moved = (
            mount.source != path.path
            and (location := self.locate(path.path)) is not None
            and self._may_be_on_node(location)
            and self._read(path).kind not in _WITHOUT_CONTENT
        )
        if has_moved and self._would_swap_database(path, mount):
            return BindChoice(mount.source, is_created, unused=BindChoice(path.path))
        return BindChoice(path.path if has_moved else mount.source, is_created)

    def _refuse_ambiguous_bind(self, path: ProjectPath, mount: Mount, volume: VolumeChoice) -> Refusal:
        """Refuse to choose between a path's volume and a bind mount whose source has the same suffix as the path.

        That source is either the same path in another checkout, or an absolute path that the file no longer has.
        """
        # The remedy does not offer `bind`, which may follow this checkout to a third place.
        alternative = (
            f"to use the volume, which may be empty or outdated, set {format_setting(path.key, PathKind.VOLUME)}"
        )
        if self._read(path).kind is SourceKind.FILE:
            alternative = f"to ship the local file, set {format_setting(path.key, PathKind.FILES)}"
        return Refusal(
            f"could mean {volume.describe()} or the deployed host path {mount.source}",
            f"to keep the host path, write {mount.source} instead of {path.key} in every mount; {alternative}",
        )

    def _would_swap_database(self, path: ProjectPath, mount: Mount) -> bool:
        """Return True if this checkout may have a database of its own, while the deployed one is still there."""
        source = self._read(path)
        if mount.read_only or not (source.kind is SourceKind.DATABASE or source.is_denied):
            return False
        return (location := self.locate(mount.source)) is None or bool(location.nodes or location.unknown_nodes)

    def _find_working_bind(self, path: ProjectPath) -> BindChoice | None:
        if (location := self.locate(path.path)) is None:
            return None
        enclosing, works = self._find_enclosing(path), self._may_be_on_node(location)
        if works or any(BIND_CREATE_SOURCE in use.options for use in path.uses):
            is_elsewhere = isinstance(enclosing, BindChoice) and enclosing.host_path != path.path
            if not is_elsewhere or self._read(path).kind not in _WITHOUT_CONTENT:
                return BindChoice(path.path)
        if isinstance(enclosing, BindChoice) and self._read(path).kind in _WITHOUT_CONTENT:
            return BindChoice(enclosing.host_path, creates_source=True)
        return None

    def _may_be_on_node(self, location: PathLocation) -> bool:
        return bool(location.nodes or (location.unknown_nodes and self.facts.has_older_nodes))

    # --- shipped files ---------------------------------------------------------------------------------------------
    def _ship(self, path: ProjectPath) -> FilesChoice | Refusal:
        if path.key == "~" and path.kind is None:
            return Refusal(
                "is your home directory, which is not shipped", f"mount a directory below it; {_suggest_bind(path)}"
            )
        source, as_volume = self._read(path), format_setting(path.key, PathKind.VOLUME)
        match source.kind:
            case SourceKind.FILE | SourceKind.DIRECTORY:
                return FilesChoice(self._name_files(path), source)
            case SourceKind.EMPTY if path.kind is PathKind.FILES:
                return FilesChoice(self._name_files(path), source)
            case SourceKind.MISSING if path.kind is PathKind.FILES:
                return Refusal("does not exist", f"create it, or set {as_volume}")
            case SourceKind.EMPTY:
                return Refusal(
                    "is deployed with files, but is empty here",
                    f"restore them; to ship the empty directory, set {format_setting(path.key, PathKind.FILES)}",
                )
            case SourceKind.MISSING:
                return Refusal(
                    "is deployed with files, but does not exist here",
                    f"restore it; for an empty volume, set {as_volume}",
                )
        return Refusal(source.problem, describe_import(self.stack, self.facts, path, source))

    def _name_files(self, path: ProjectPath) -> str:
        plain, with_digest = (
            name_path(self.stack.name, path.key),
            name_path(self.stack.name, path.key, with_digest=True),
        )
        declared = {it.name.casefold() for it in self.stack.files} | {it.name.casefold() for it in self.stack.needs}
        is_taken = plain.casefold() in declared or not self.facts.files.get(plain, True)
        return with_digest if is_taken or with_digest in self.facts.files else plain

    def _read(self, path: ProjectPath) -> LocalSource:
        if path.key not in self._sources:
            self._sources[path.key] = self.examine(path, sorted(set(self._list_volumes_below(path))))
        return self._sources[path.key]

    def _list_volumes_below(self, parent: ProjectPath) -> Iterator[str]:
        """Yield the subpaths that are or will be volumes. What this machine has there is not the parent's content."""
        nested = {path.key: path for path in self.stack.paths if find_subpath(parent.key, path.key)}
        for key in {*nested, *self.stored_volumes}:
            path, subpath = nested.get(key), find_subpath(parent.key, key)
            if subpath and (path is None or self._expects_volume(path)):
                yield subpath

    def _expects_volume(self, path: ProjectPath) -> bool:
        if path.kind is not None:
            return path.kind is PathKind.VOLUME
        deployed, kind = find_deployed_form(self.stack, self.facts, path), self._read(path).kind
        if isinstance(deployed, str) or kind is SourceKind.FILE:
            return False
        return (
            kind in _WITHOUT_CONTENT or path.key in self.stored_volumes or self._exists(self._make_volume(path).volume)
        )


# --- remedies ------------------------------------------------------------------------------------------------------
def describe_import(stack: Stack, facts: ClusterFacts, path: ProjectPath, source: LocalSource) -> str:
    """Return the remedy for a path that cannot be shipped."""
    if not get_ending(path.key):
        return f"remove this mount, and put the code in the image with `build`; {_suggest_bind(path)}"
    if not source.is_directory:
        return f"put the file in the image, or mount a directory instead; {_suggest_bind(path)}"
    as_volume, volume = format_setting(path.key, PathKind.VOLUME), name_volume(stack, facts, path.key)
    is_shipped = path.kind is not None or find_deployed_form(stack, facts, path) is not None
    return (
        f"stop whatever writes to it, copy it into a volume with `{format_import_command(path, source, volume)}`, and "
        + (f"set {as_volume}" if is_shipped else f"deploy again; to start empty instead, set {as_volume}")
    )


def _suggest_bind(path: ProjectPath) -> str:
    return f"to mount {path.path} of a node, set {format_setting(path.key, PathKind.BIND)}"


def format_import_command(path: ProjectPath, source: LocalSource, volume: str) -> str:
    # Without the right to read everything, tar would still write a valid archive of the rest.
    return f"{'sudo ' * source.is_denied}tar -C {shlex.quote(path.path)} -c . | swarm volume import {volume}"
