"""Collects the project paths of a Compose file, and parses their settings under `x-paths`. Pure.

A project path is a mount's source that is relative to the machine on which the file is read: `./data`, `../data`,
`~/data` or `${PWD}/data`. The parser leaves it as a bind mount, and `path_choices.py` decides what it becomes. It is
identified by its key, which is the same in every checkout of the project.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from posixpath import normpath, relpath

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.compose.backups import BACKUP_KEY, parse_backup
from swarm.commands.compose.source.paths import make_absolute
from swarm.commands.compose.source.text import PathBase, SourceText
from swarm.commands.compose.values import ComposeValue
from swarm.commands.compose.volumes import REPLICATION_KEY, parse_replication
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec
from swarm.model.stacks import PathKind as PathKind
from swarm.model.stacks import VolumeBackup
from swarm.model.states import MountType
from swarm.model.volumes.project_paths import PATH_LABEL
from swarm.model.volumes.project_paths import PLAIN_NAME_LENGTH_MAX as PLAIN_NAME_LENGTH_MAX
from swarm.model.volumes.project_paths import name_path as name_path
from swarm.wire.messages.volumes import SetVolumeReplication

PATHS_KEY = "x-paths"


@frozen
class PathUse:
    """A mount of a project path."""

    service: str
    target: str
    is_read_only: bool = False
    options: tuple[str, ...] = ()
    """The options of the bind mount."""


@frozen
class ProjectPath:
    """A project path, with the mounts that use it and its settings."""

    key: str
    """The normalized path, relative to the project or to the home directory: `.`, `./data`, `../data` or `~/data`."""
    path: str
    """The absolute path on this machine."""
    where: str = ""
    """The file, line and key of the first mount."""
    uses: tuple[PathUse, ...] = ()
    kind: PathKind | None = None
    """The kind that the file demands, if any."""
    volume: str = ""
    """The volume name that the file demands, if any."""
    copies: tuple[SetVolumeReplication, ...] = ()
    backups: tuple[VolumeBackup, ...] = ()
    """Like `copies`, at most one rule. Its volume name is a placeholder."""
    has_selinux_option: bool = False

    @property
    def is_read_only(self) -> bool:
        return all(use.is_read_only for use in self.uses)


# --- keys and names ------------------------------------------------------------------------------------------------
def make_path_key(path: str, base: PathBase, directory: str, environment: Mapping[str, str]) -> str:
    """Return the key of an absolute path that was derived from `base`. `directory` is the project's."""
    start, prefix = (make_absolute("~", directory, environment), "~") if base is PathBase.HOME else (directory, ".")
    return normalize_key(f"{prefix}/{relpath(path, start)}")


def get_ending(key: str) -> str:
    """Return the end of the absolute path that is the same in every checkout: `/db/data` for `../db/data`."""
    return "".join(f"/{name}" for name in key.removeprefix("~").split("/") if name not in ("", ".", ".."))


def find_subpath(parent_key: str, key: str) -> str | None:
    """Return the path of `key` within `parent_key`: an empty string if they are equal, and None if it is outside."""
    if key == parent_key:
        return ""
    rest = key.removeprefix(f"{parent_key}/")
    return None if rest == key or rest.split("/")[0] == ".." else rest


# --- the file ------------------------------------------------------------------------------------------------------
def read_path_aliases(element: ComposeValue, directory: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the keys of the `x-paths` entries that have a `path`, by that path.

    `swarm stack config` prints absolute paths, and records in this way which project paths they stand for.
    """
    aliases = {}
    for text, entry in element.value.items() if isinstance(element.value, dict) else ():
        path = entry.get(SourceText("path")) if isinstance(entry, dict) else None
        if isinstance(path, str) and (key := normalize_key(text)):
            aliases[make_absolute(path, directory, environment)] = key
    return aliases


def normalize_key(text: str) -> str:
    """Return a key as the user has written it in its normal form, or an empty string if it is an absolute path."""
    if text.startswith("/") or not text:
        return ""
    if text == "~" or text.startswith("~/"):
        rest = normpath(f".{text[1:]}")
        return "~" if rest == "." else f"~/{rest}"
    path = normpath(text)
    return path if path.split("/")[0] in (".", "..") else f"./{path}"


def collect_paths(
    found: Mapping[str, ProjectPath], specs: Sequence[ServiceSpec], settings: ComposeValue
) -> tuple[tuple[ServiceSpec, ...], tuple[ProjectPath, ...]]:
    """Return the specs without the labels by which the parser marks project paths, and the paths with their uses and
    settings. `found` are the paths that the parser has seen, by key.
    """
    uses: dict[str, list[PathUse]] = {}
    for spec in specs:
        for mount in filter(is_project_mount, get_mounts(spec)):
            use = PathUse(spec.name, mount.target, mount.read_only, mount.options)
            uses.setdefault(mount.labels[PATH_LABEL], []).append(use)
    paths = {key: evolve(found[key], uses=tuple(uses[key])) for key in uses}
    for text, element in settings.entries().items():
        if not (key := normalize_key(text)):
            element.refuse("an absolute path is always a bind mount: write a path such as ./data or ~/data")
        elif key in paths:
            paths[key] = _apply_settings(paths[key], element)
        else:
            element.warn(f"ignored: no service mounts {key}; the paths are: {', '.join(paths) or 'none'}")
    plain = [
        replace_mounts(spec, [evolve(it, labels={}) if is_project_mount(it) else it for it in get_mounts(spec)])
        for spec in specs
    ]
    return tuple(plain), tuple(paths.values())


def _apply_settings(path: ProjectPath, element: ComposeValue) -> ProjectPath:
    if not isinstance(element.value, dict):
        return evolve(path, kind=_read_kind(element))
    fields = element.fields(f"{PATHS_KEY}.PATH")
    kind, name, volume = _read_kind(fields["type"]), fields["name"].text(), Mount("", path.key)
    if name and (problem := find_volume_name_problem(name)):
        fields["name"].refuse(problem)
    for key in ("name", BACKUP_KEY, REPLICATION_KEY):
        if key in fields and kind not in (None, PathKind.VOLUME):
            fields[key].refuse(f"only a volume has this setting: remove it, or write type: {PathKind.VOLUME}")
        elif key in fields:
            kind = PathKind.VOLUME
    copies = tuple(parse_replication(fields[REPLICATION_KEY], volume))
    return evolve(
        path, kind=kind, volume=name, copies=copies, backups=tuple(parse_backup(fields[BACKUP_KEY], volume, ()))
    )


def _read_kind(element: ComposeValue) -> PathKind | None:
    word = element.read_keyword(*PathKind, default="")
    return PathKind(word) if word else None


def format_setting(key: str, kind: PathKind) -> str:
    """Return the line of a Compose file that makes a project path this kind."""
    text = key if re.fullmatch(r"[\w./~-]{2,}", key) else '"{}"'.format(key.replace('"', '\\"'))
    return f"`{PATHS_KEY}: {{{text}: {kind}}}`"


def is_project_mount(mount: Mount) -> bool:
    """Return True for a project path that the parser has marked, and that `collect_paths` has not seen yet."""
    return mount.type is MountType.BIND and PATH_LABEL in mount.labels


def get_mounts(spec: ServiceSpec) -> tuple[Mount, ...]:
    runtime = spec.task.runtime
    return runtime.mounts if isinstance(runtime, ContainerSpec) else ()


def replace_mounts(spec: ServiceSpec, mounts: Iterable[Mount]) -> ServiceSpec:
    runtime = spec.task.runtime
    assert isinstance(runtime, ContainerSpec), "every service of a Compose file is a container"
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, mounts=tuple(mounts))))
