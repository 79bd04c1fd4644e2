"""Decides what each project path of a stack becomes: a bind mount, shipped files, or a volume. Pure.

**A path stays what it first became, unless the Compose file names another kind under `x-paths`.** `path_records.py`
finds the recorded choice.

    recorded     the file names no kind             volume                  bind or files
    nothing      the first choice, below            a volume                as named
    a volume     stays (1)                          stays                   needs --yes if the volume has data
    bind         stays (2)                          the data is copied (3)  as named
    files        stays                              a volume                as named

1. Local content is shipped instead if the volume can only be empty: the path is a file, or nothing writes to it.
2. The mount moves to the current checkout only if the old host path cannot hold data: no service has ever written to
   it, or it no longer exists.
3. If that is impossible, the deploy needs `--yes`.

The first choice is the first of these that applies:

- A part of the volume of an enclosing path.
- A bind mount, if the user may create one and a node has the path or would create it. An imported or restored volume
  takes the place of an empty directory, and if both have data, the file must choose.
- A volume that has the path's name, or a new one if there is no local content.
- Shipped files, or a refusal if the content cannot be shipped.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterator, Mapping
from posixpath import join, relpath
from typing import TypeAlias

from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.commands.compose.path_records import ClusterFacts as ClusterFacts
from swarm.commands.compose.path_records import find_records
from swarm.commands.compose.project_paths import PATHS_KEY, ProjectPath, find_subpath, format_setting, name_path
from swarm.commands.compose.project_paths import get_ending as get_ending
from swarm.commands.compose.stack import Stack
from swarm.model.path_records import is_within, map_used_places
from swarm.model.reports.host_checks import PathLocation
from swarm.model.specs import BIND_CREATE_SOURCE
from swarm.model.stacks import CopyCheck, PathCopy, PathKind, PathRecord, Place
from swarm.ports.storage.local_sources import LocalSource, SourceKind

ExamineSource: TypeAlias = Callable[[ProjectPath, Collection[str]], LocalSource]
"""A function that reads a path on this machine, without the given subpaths."""
LocatePath: TypeAlias = Callable[[str], PathLocation | None]
"""A function that returns the nodes that have an absolute path, or None if the user may not create bind mounts."""
CheckCopy: TypeAlias = Callable[[str, str], CopyCheck]
"""A function that finds out whether a release could copy a host path into a volume."""

SUBPATH_ENGINE_MIN = 26
"""The first major version of Docker Engine that mounts a subpath of a volume."""
_WITHOUT_CONTENT = (SourceKind.MISSING, SourceKind.EMPTY)


@frozen
class VolumeChoice:
    """A path that is a volume, or a directory in the volume of the enclosing path `root`."""

    volume: str
    root: str
    subpath: str = ""
    origin: str = field(default="", eq=False)
    """The host path of the bind mount whose data this volume takes over in this deploy, or empty."""
    copy: PathCopy | None = field(default=None, eq=False)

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


@frozen
class Refusal:
    reason: str
    """A phrase that follows the path's key."""
    remedy: str


Choice: TypeAlias = VolumeChoice | FilesChoice | BindChoice | Refusal


def choose_paths(
    stack: Stack,
    facts: ClusterFacts,
    examine: ExamineSource,
    locate: LocatePath,
    check_copy: CheckCopy = lambda source, volume: CopyCheck(obstacle="no node was asked"),
    *,
    is_confirmed: bool = False,
) -> dict[str, Choice]:
    """Return the choice for each of the stack's project paths, by key. Enclosing paths come first."""
    records, used = find_records(stack, facts), map_used_places(facts.services)
    chooser = _Chooser(stack, facts, examine, locate, check_copy, is_confirmed, records, used)
    for path in sorted(stack.paths, key=lambda path: (path.key.count("/"), path.key)):
        chooser.choices[path.key] = chooser.choose(path)
    return chooser.choices


def find_stored_volumes(stack: Stack, facts: ClusterFacts) -> dict[str, str]:
    """Return the name of the volume of each project path that has its own volume, by the path's key.

    This includes paths that are no longer in the Compose file.
    """
    return {key: record.source for key, record in find_records(stack, facts).items() if record.root == key}


def name_volume(stack: Stack, facts: ClusterFacts, key: str) -> str:
    """Return the name for a path's own volume. It has a digest if the plain name belongs to something else."""
    plain, with_digest = name_path(stack.name, key), name_path(stack.name, key, with_digest=True)
    is_taken = (
        plain in (*stack.declared_volumes, *facts.foreign_volumes)
        or any(plain == path.volume for path in stack.paths)
        or facts.volumes.get(plain, "") not in ("", key)
    )
    return with_digest if is_taken or with_digest in facts.volumes else plain


@define
class _Chooser:
    stack: Stack
    facts: ClusterFacts
    examine: ExamineSource
    locate: LocatePath
    check_copy: CheckCopy
    is_confirmed: bool
    records: Mapping[str, PathRecord]
    used: Collection[Place]
    """The places that the deployed services use."""
    choices: dict[str, Choice] = field(factory=dict)
    _sources: dict[str, LocalSource] = field(factory=dict)

    def choose(self, path: ProjectPath) -> Choice:
        """Return the choice for a path whose enclosing paths are in `choices`. Each case is a cell of the table above."""
        record = self.records.get(path.key)
        match record, path.kind:
            case None, None:
                return self._choose_first(path)
            case PathRecord(kind=PathKind.VOLUME) as record, None:
                return self._keep_volume(path, self._find_volume(path))
            case PathRecord(kind=PathKind.VOLUME) as record, PathKind.BIND | PathKind.FILES:
                return self._refuse_leaving(path, record) or self._choose_named(path)
            case PathRecord(kind=PathKind.BIND) as record, None | PathKind.BIND:
                return self._find_copied_part(path, record) or self._keep_bind(path, record)
            case PathRecord(kind=PathKind.BIND) as record, PathKind.VOLUME:
                return self._find_copied_part(path, record) or self._copy_into_volume(path, record)
            case PathRecord(kind=PathKind.FILES), None:
                return self._ship(path)
        return self._choose_named(path)

    def _choose_named(self, path: ProjectPath) -> Choice:
        if path.kind is PathKind.VOLUME:
            return self._check_volume(path, self._find_volume(path))
        return BindChoice(path.path) if path.kind is PathKind.BIND else self._ship(path)

    def _choose_first(self, path: ProjectPath) -> Choice:
        volume = self._find_volume(path)
        if not isinstance(self._find_enclosing(path), VolumeChoice) and (bind := self._find_working_bind(path)):
            return self._choose_between(path, bind, volume) if volume.volume in self.facts.filled_volumes else bind
        if self._has_content(path) and not self._exists(volume.volume):
            return self._ship(path)
        return self._keep_volume(path, volume)

    def _choose_between(self, path: ProjectPath, bind: BindChoice, volume: VolumeChoice) -> Choice:
        """Choose between a directory on a node and the volume with data that has the path's name."""
        kind, location = self._read(path).kind, self.locate(bind.host_path)
        if kind is SourceKind.FILE:
            return bind
        # What a node has at a path that this machine lacks is unknown.
        if kind is SourceKind.EMPTY or (kind is SourceKind.MISSING and not (location and location.nodes)):
            return self._check_volume(path, volume)
        return Refusal(
            f"could mean volume {volume.volume} or the directory {bind.host_path}, and both may have data",
            f"to use the volume, set {format_setting(path.key, PathKind.VOLUME)}; to use the directory, set "
            + format_setting(path.key, PathKind.BIND),
        )

    def _find_enclosing(self, path: ProjectPath) -> VolumeChoice | BindChoice | None:
        """Return the place of a path within the nearest enclosing path, if that is a volume or a bind mount."""
        places = {
            **{key: VolumeChoice(it.source, key) for key, it in self.records.items() if it.root == key},
            **self.choices,
        }
        key = max((key for key in places if find_subpath(key, path.key)), key=len, default="")
        subpath = find_subpath(key, path.key) or ""
        match places.get(key):
            case VolumeChoice() as parent:
                return VolumeChoice(parent.volume, parent.root, join(parent.subpath, subpath))
            case BindChoice() as parent:
                return BindChoice(join(parent.host_path, subpath))
        return None

    # --- volumes ---------------------------------------------------------------------------------------------------
    def _find_volume(self, path: ProjectPath) -> VolumeChoice:
        """Return the volume and subpath for a project path.

        The volume is the one that already has the path's data, or the volume of an enclosing path, or else a new one.
        """
        record, enclosing = self.records.get(path.key), self._find_enclosing(path)
        if record is not None and record.kind is PathKind.VOLUME and not path.volume:
            parent = self.choices.get(record.root)  # the file may have given it another volume
            name = parent.volume if isinstance(parent, VolumeChoice) else record.source
            return VolumeChoice(name, record.root, record.subpath)
        own = self._make_volume(path)
        if path.volume or own.volume in self.facts.volumes or not isinstance(enclosing, VolumeChoice):
            return own
        # While there is no data, a volume of its own can be mounted into the enclosing one instead, on any node.
        avoids_subpaths = self.facts.has_older_nodes or False in self.facts.subpath_support
        return own if avoids_subpaths and not self._exists(enclosing.volume) else enclosing

    def _make_volume(self, path: ProjectPath) -> VolumeChoice:
        return VolumeChoice(path.volume or name_volume(self.stack, self.facts, path.key), path.key)

    def _exists(self, name: str) -> bool:
        """Return whether the cluster has a volume, or gets it with data from this deploy."""
        is_copied = any(isinstance(it, VolumeChoice) and it.volume == name and it.copy for it in self.choices.values())
        is_recorded = any(it.kind is PathKind.VOLUME and it.source == name for it in self.records.values())
        return name in self.facts.volumes or is_recorded or is_copied

    def _keep_volume(self, path: ProjectPath, volume: VolumeChoice) -> Choice:
        return self._ship(path) if self._was_only_missing(path, volume) else self._check_volume(path, volume)

    def _was_only_missing(self, path: ProjectPath, volume: VolumeChoice) -> bool:
        """Return whether the path has local content to ship, and became a volume only because that content was missing."""
        record = self.records.get(path.key)
        # A volume that was mounted as a directory has no data for a path that is now a file. A subpath, however, may be
        # a file.
        if self._read(path).kind is SourceKind.FILE and not (record is not None and record.subpath):
            return True
        related = [
            other
            for other in self.stack.paths
            if find_subpath(volume.root, other.key) is not None or find_subpath(other.key, volume.root)
        ]
        is_only_read = all(other.is_read_only and other.kind is not PathKind.VOLUME for other in related)
        return is_only_read and volume.volume not in self.facts.filled_volumes and self._has_content(path)

    def _refuse_leaving(self, path: ProjectPath, record: PathRecord) -> Refusal | None:
        if self.is_confirmed or record.source not in self.facts.filled_volumes:
            return None
        return Refusal(
            f"has its data in volume {record.source}, which `{path.kind}` would leave behind",
            f"to keep the data, remove {path.key} from `{PATHS_KEY}`; to deploy without it, add --yes",
        )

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

    # --- from a bind mount to a volume -----------------------------------------------------------------------------
    def _copy_into_volume(self, path: ProjectPath, record: PathRecord) -> Choice:
        volume = self._check_volume(path, self._make_volume(path))
        if not isinstance(volume, VolumeChoice):
            return volume
        has_data = volume.volume in self.facts.filled_volumes
        check = self.check_copy(record.source, volume.volume)
        if check.node_id and has_data and volume.volume != name_path(self.stack.name, path.key) and path.volume:
            remedy = "to copy the directory, set a `name` that no volume has"
            check = CopyCheck(obstacle="that volume has data of its own", remedy=remedy, is_permanent=True)
        if check.node_id:
            copy = PathCopy(volume.volume, record.source, check.node_id, check.hostname)
            return evolve(volume, origin=record.source, copy=copy)
        if not check.obstacle:
            return volume  # no node has the directory
        if check.is_permanent and self.is_confirmed:
            return evolve(volume, origin=record.source if has_data else "")
        remedies = [check.remedy or f"to keep the bind mount, remove {path.key} from `{PATHS_KEY}`"]
        if check.is_permanent:
            remedies.append(f"--yes {'uses the volume as it is' if has_data else 'starts empty'}, without the copy")
        return Refusal(
            f"has its data in {record.source}, which cannot be copied into volume {volume.volume}: {check.obstacle}",
            "; ".join(remedies),
        )

    def _find_copied_part(self, path: ProjectPath, record: PathRecord) -> Choice | None:
        """Return the choice for a bind-mounted path whose data is copied into the volume of an enclosing path, or None."""
        if path.kind is PathKind.BIND or path.volume or not isinstance(self._find_enclosing(path), VolumeChoice):
            return None
        part = find_copied_part(self.choices, record)
        return part and self._check_volume(path, part)

    # --- bind mounts -----------------------------------------------------------------------------------------------
    def _keep_bind(self, path: ProjectPath, record: PathRecord) -> Choice:
        location, enclosing = self.locate(record.source), self._find_enclosing(path)
        is_gone = location is not None and not (location.nodes or location.unknown_nodes)
        if record.place not in self.used and (is_gone or (location is None and not record.is_written)):
            return self._choose_named(path) if path.kind else self._choose_first(path)  # nothing is left to keep
        if record.place not in self.used and location is None:
            return Refusal(
                f"has its data in {record.source} on a node, which you may not mount",
                "ask an admin to deploy this file once",
            )
        creates_source = record.creates_source and isinstance(enclosing, BindChoice)
        stays_in_parent = isinstance(enclosing, BindChoice) and enclosing.host_path == record.source
        may_move = is_gone or not (stays_in_parent or self._shows_written_files(path))
        is_in_checkout = record.source != path.path and self._is_on_node(path.path) and self._has_content(path)
        return BindChoice(path.path if may_move and is_in_checkout else record.source, creates_source)

    def _shows_written_files(self, path: ProjectPath) -> bool:
        """Return whether the path's bind mount may contain files that a service has written.

        Writes to a nested path count too, unless every service that mounts this path also mounts the nested one.
        """
        for key, record in self.records.items():
            if record.kind is PathKind.BIND and record.is_written and find_subpath(path.key, key) is not None:
                users = {use.service for it in self.stack.paths if it.key == key for use in it.uses}
                if key == path.key or not users.issuperset(use.service for use in path.uses):
                    return True
        return False

    def _find_working_bind(self, path: ProjectPath) -> BindChoice | None:
        if self.locate(path.path) is None:
            return None
        enclosing = self._find_enclosing(path)
        if self._is_on_node(path.path) or any(BIND_CREATE_SOURCE in use.options for use in path.uses):
            is_elsewhere = isinstance(enclosing, BindChoice) and enclosing.host_path != path.path
            if not is_elsewhere or self._has_content(path):
                return BindChoice(path.path)
        if isinstance(enclosing, BindChoice) and not self._has_content(path):
            return BindChoice(enclosing.host_path, creates_source=True)
        return None

    def _is_on_node(self, host_path: str) -> bool:
        """Return whether a node has a path, or is too old to say."""
        location = self.locate(host_path)
        return location is not None and bool(location.nodes or (location.unknown_nodes and self.facts.has_older_nodes))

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

    def _has_content(self, path: ProjectPath) -> bool:
        return self._read(path).kind not in _WITHOUT_CONTENT

    def _list_volumes_below(self, parent: ProjectPath) -> Iterator[str]:
        """Yield the subpaths that are or will be volumes. What this machine has there is not the parent's content."""
        nested = {path.key: path for path in self.stack.paths if find_subpath(parent.key, path.key)}
        for key in {*nested, *(key for key, record in self.records.items() if record.root == key)}:
            path, subpath = nested.get(key), find_subpath(parent.key, key)
            if subpath and (path is None or self._expects_volume(path)):
                yield subpath

    def _expects_volume(self, path: ProjectPath) -> bool:
        record, own = self.records.get(path.key), self._make_volume(path)
        if path.kind is not None:
            return path.kind is PathKind.VOLUME
        if record is not None and record.kind is PathKind.FILES:
            return False
        own = VolumeChoice(record.source, record.root) if record is not None and record.root else own
        return not self._was_only_missing(path, own) and (not self._has_content(path) or self._exists(own.volume))


def find_copied_part(choices: Mapping[str, Choice], record: PathRecord) -> VolumeChoice | None:
    """Return where a bind mount's data ends up if this deploy turns a directory above it into a volume."""
    volumes = [it for it in choices.values() if isinstance(it, VolumeChoice) and it.origin and not it.subpath]
    above = [it for it in volumes if is_within(record.source, it.origin) and find_subpath(it.root, record.key)]
    if (parent := max(above, key=lambda it: len(it.origin), default=None)) is None:
        return None
    return VolumeChoice(parent.volume, parent.root, relpath(record.source, parent.origin), record.source)


# --- remedies ------------------------------------------------------------------------------------------------------
def describe_import(stack: Stack, facts: ClusterFacts, path: ProjectPath, source: LocalSource) -> str:
    """Return the remedy for a path that cannot be shipped."""
    if not get_ending(path.key):
        return f"remove this mount, and put the code in the image with `build`; {_suggest_bind(path)}"
    if not source.is_directory:
        return f"put the file in the image, or mount a directory instead; {_suggest_bind(path)}"
    as_volume, volume = format_setting(path.key, PathKind.VOLUME), name_volume(stack, facts, path.key)
    is_shipped = path.kind is not None or path.key in find_records(stack, facts)
    return (
        f"stop whatever writes to it, copy it into a volume with `{format_import_command(path, source, volume)}`, and "
        + (f"set {as_volume}" if is_shipped else f"deploy again; to start empty instead, set {as_volume}")
    )


def _suggest_bind(path: ProjectPath) -> str:
    return f"to mount {path.path} of a node, set {format_setting(path.key, PathKind.BIND)}"


def format_import_command(path: ProjectPath, source: LocalSource, volume: str) -> str:
    # Without the right to read everything, tar would still write a valid archive of the rest.
    return f"{'sudo ' * source.is_denied}tar -C {shlex.quote(path.path)} -c . | swarm volume import {volume}"
