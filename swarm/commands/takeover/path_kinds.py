"""Decides what each `./path` of a running project becomes. Pure.

`swarm stack deploy` goes by what a checkout contains. An import can go by how the containers use the path:

    the containers                                  it becomes
    can write to a directory, or to one within it   a volume, with a copy of the directory
    seem to write to a file                         a bind mount, as before
    only read a small file or directory             files that belong to the release
    only read anything else                         a bind mount, because something on the node maintains it

A directory without `:ro` is a volume even if it looks like configuration, because nothing shows that the application will
never write to it. A kind that the file demands always applies.
"""

from __future__ import annotations

from collections.abc import Mapping
from posixpath import normpath

from swarm.classes import frozen
from swarm.commands.compose.project_paths import PathKind, ProjectPath, find_subpath, format_setting
from swarm.commands.compose.stack import Stack
from swarm.commands.takeover.drift import list_containers
from swarm.model.compose_projects import ComposeProject, HostPath, HostPathKind, ProjectContainer, ProjectMount
from swarm.model.directory_content import DirectoryContent
from swarm.plan.formatting import format_list

CONFIGURATION_BYTES_MAX = 1 << 20
"""The size up to which a writable directory may well be configuration, so that its becoming a volume is worth a note."""
_STATE_FILE_SUFFIXES = (".db", ".sqlite", ".sqlite3", ".log", "acme.json")
"""The endings of files that applications write to, however rarely."""


@frozen
class KindChoice:
    """The kind of a project path, and what the user should know about it."""

    kind: PathKind
    remark: str = ""


def locate_paths(stack: Stack, project: ComposeProject) -> dict[str, str]:
    """Return where each project path is on the node, by key. The containers know better than the file, which may be a copy."""
    sources = {}
    for path in stack.paths:
        binds = (mount.path for _, mount in _list_uses(stack, project, path) if not mount.volume)
        is_in_project = not path.key.startswith("~")
        sources[path.key] = next(binds, normpath(f"{project.directory}/{path.key}") if is_in_project else path.path)
    return sources


def is_data_directory(path: ProjectPath, found: HostPath) -> bool:
    """Return whether a path is a directory that is never shipped, so that its files need not leave the node."""
    is_writable = not all(use.is_read_only for use in path.uses)
    return found.kind is HostPathKind.DIRECTORY and is_writable and path.kind is not PathKind.FILES


def choose_kinds(
    stack: Stack, project: ComposeProject, found: Mapping[str, HostPath], shippable: frozenset[str]
) -> dict[str, KindChoice]:
    """Return the choice for each project path. `found` has what the node has there, and `shippable` the keys of the paths
    that are within the limits for shipped files.
    """
    choices = {
        path.key: _choose_kind(stack, project, path, found[path.key], path.key in shippable) for path in stack.paths
    }
    # Paths within each other must keep seeing the same files, so a volume draws in its parents and their other children.
    volumes = {key for key, choice in choices.items() if choice.kind is PathKind.VOLUME}
    undecided = [path.key for path in stack.paths if path.kind is None]
    volumes |= {key for key in undecided if any(find_subpath(key, volume) for volume in volumes)}
    nested = {key for key in undecided if any(find_subpath(volume, key) for volume in volumes)}
    for key in (volumes | nested).intersection(undecided):
        is_shipped_file = found[key].kind is HostPathKind.FILE and choices[key].kind is PathKind.FILES
        if (
            choices[key].kind is not PathKind.VOLUME
            and found[key].kind is not HostPathKind.SPECIAL
            and not is_shipped_file
        ):
            remark = f"{key} shares files with a volume, so it is copied too, and later edits of it have no effect"
            choices[key] = KindChoice(PathKind.VOLUME, remark)
    return choices


def describe_shipped_paths(
    stack: Stack, project: ComposeProject, found: Mapping[str, HostPath], choices: Mapping[str, KindChoice]
) -> str:
    """Return a remark that lists the paths which become shipped files by default, or an empty string if there are none.

    Later changes to these paths on the node no longer reach the containers.
    """
    keys = [path.key for path in stack.paths if path.kind is None and choices[path.key].kind is PathKind.FILES]
    if not keys:
        return ""
    # List directories first, because they are more likely than single files to be updated by another program.
    keys.sort(key=lambda key: found[key].kind is not HostPathKind.DIRECTORY)
    return (
        f"the release has its own copy of {format_list(keys)}, so changes on {project.hostname}, such as a renewed "
        f"certificate, arrive only with the next deploy; to keep a bind mount, add {format_setting(keys[0], PathKind.BIND)}"
    )


def _choose_kind(
    stack: Stack, project: ComposeProject, path: ProjectPath, found: HostPath, is_shippable: bool
) -> KindChoice:
    if path.kind is not None:
        return KindChoice(path.kind)
    uses, key = _list_uses(stack, project, path), path.key
    # A volume that an edited file replaces with a path has data too.
    is_writable = not all(use.is_read_only for use in path.uses) or any(mount.volume for _, mount in uses)
    as_files = format_setting(key, PathKind.FILES)
    if found.kind is HostPathKind.MISSING:
        return KindChoice(PathKind.VOLUME)
    if found.kind is HostPathKind.SPECIAL:
        return KindChoice(PathKind.BIND)
    if found.kind is HostPathKind.DIRECTORY and is_writable:
        is_plain = found.size_bytes <= CONFIGURATION_BYTES_MAX and found.content is DirectoryContent.FILES
        remark = (
            f"{key} is writable, so it becomes a volume, and later edits of the directory have no effect; if it is "
            "only configuration, mount it with `:ro` before the import"
        )
        return KindChoice(PathKind.VOLUME, remark if is_plain else "")
    if found.kind is HostPathKind.DIRECTORY and found.content is DirectoryContent.EMPTY:
        return KindChoice(PathKind.BIND)
    if not is_shippable or found.content.is_database:
        return KindChoice(PathKind.BIND, f"{key} cannot be shipped with the release, so it stays a bind mount")
    if not is_writable:
        return KindChoice(PathKind.FILES)
    is_modified = any(found.modified_at > container.created_at for container, _ in uses)
    if is_modified or not found.size_bytes or key.endswith(_STATE_FILE_SUFFIXES):
        remark = (
            f"the application may write to {key}, so it stays a bind mount, which has no backups; if it is only "
            f"configuration, mount it with `:ro`, or add {as_files}"
        )
        return KindChoice(PathKind.BIND, remark)
    remark = f"{key} becomes read-only; if the application writes to it, add {format_setting(key, PathKind.BIND)}"
    return KindChoice(PathKind.FILES, remark)


def _list_uses(stack: Stack, project: ComposeProject, path: ProjectPath) -> list[tuple[ProjectContainer, ProjectMount]]:
    """Return what the containers have mounted wherever the file mounts the path."""
    uses = {(use.service, normpath(use.target)) for use in path.uses}
    return [
        (container, mount)
        for spec in stack.services
        for container in list_containers(project, spec)
        for mount in container.mounts
        if (spec.name, mount.target) in uses
    ]
