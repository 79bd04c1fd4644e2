"""Validates secrets and configs, and the references that tasks make to them. These checks are called from `validate.py`."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from posixpath import normpath

from swarm.model.shipped_files import list_mounted_files
from swarm.model.specs import ContainerSpec, FileReference, TaskSpec
from swarm.model.states import FileKind
from swarm.model.text.quote import quote_input, truncate_input

FILE_NAME_LENGTH_MAX = 64
FILE_BYTES_MAX = {FileKind.SECRET: 500 * 1024 - 1, FileKind.CONFIG: 1000 * 1024 - 1}
"""The maximum size of a secret or config, as in Docker Swarm.

Every manager keeps all of them in memory, and a change must fit into one Raft entry.
"""
TEMPLATE_DRIVER = "golang"
"""Docker's name for the only supported template driver."""
FILES_PER_TASK_MAX = 256
"""The maximum number of secrets and configs per task. A task fetches each file when it starts, and a higher number is
probably a mistake.
"""
FILE_MODE_MAX = 0o1777
"""The largest valid file mode. The sticky bit is allowed because some API clients send 777 as a decimal number, which
sets that bit. It has no effect on files.
"""
OWNER_ID_MAX = (1 << 32) - 2
"""The highest valid user or group ID. The next higher value, 2**32 - 1, is reserved to mean "no ID"."""

_FILE_NAME_PATTERN = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?\Z")
_DRIVER_NAME_PATTERN = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9._:/-]{0,254}\Z")
"""The pattern of a Docker plugin name, which may be an image reference."""


def find_file_problems(kind: FileKind, name: str, data: bytes, driver: str = "") -> list[str]:
    """Return a message for each problem with a new version of a secret or config. The list is empty if it is valid."""
    errors = [*find_file_name_problems(kind, name)]
    if len(name) > FILE_NAME_LENGTH_MAX:
        name = truncate_input(name)
    if driver and kind is not FileKind.SECRET:
        errors.append(f"{kind.value} {name} cannot have a driver; only secrets can")
    elif driver and (not _DRIVER_NAME_PATTERN.match(driver) or ".." in driver):
        errors.append(f"{quote_input(driver)} is not a valid driver name")
    elif driver and data:
        errors.append(f"{kind.value} {name} cannot have both content and a driver; specify only one")
    elif driver:
        pass  # the driver's replies are validated when they arrive
    elif not data:
        errors.append(f"{kind.value} {name} is empty; its content must be at least 1 byte")
    elif len(data) > FILE_BYTES_MAX[kind]:
        errors.append(f"{kind.value} {name} has {len(data)} bytes; at most {FILE_BYTES_MAX[kind]} are allowed")
    return errors


def find_file_reference_problems(task: TaskSpec) -> Iterator[str]:
    """Yield a message for each problem with a task's secret and config references."""
    if len(task.files) > FILES_PER_TASK_MAX:
        yield f"a task has {len(task.files)} secrets and configs; at most {FILES_PER_TASK_MAX} are allowed"
        return
    container = task.runtime if isinstance(task.runtime, ContainerSpec) else None
    for reference in task.files:
        file_label = f"{reference.kind.value} {truncate_input(reference.name)}"
        yield from find_file_name_problems(reference.kind, reference.name)
        yield from _check_file_target(file_label, reference, container)
        if reference.mode is not None and not 0 <= reference.mode <= FILE_MODE_MAX:
            yield f"{file_label}: mode {reference.mode:o} must be between 0 and 1777"
        for field, id in (("uid", reference.uid), ("gid", reference.gid)):
            if id is not None and container is None:
                yield f"{file_label}: {field} can be set only for containers; a process always owns its files"
            elif id is not None and not 0 <= id <= OWNER_ID_MAX:
                yield f"{file_label}: {field} {id} must be between 0 and {OWNER_ID_MAX}"
    yield from _check_archive_parts(task)
    yield from _check_path_conflicts(
        task, [] if container is None else [normpath(mount.target) for mount in container.mounts]
    )


def _check_archive_parts(task: TaskSpec) -> Iterator[str]:
    """Yield a message for each shipped source whose parts are not numbered from 1 without a gap."""
    parts: dict[tuple[FileKind, str], list[int]] = {}
    for use in task.files:
        if use.part:
            parts.setdefault((use.kind, use.container_path), []).append(use.part)
    if parts and not isinstance(task.runtime, ContainerSpec):
        yield "only containers can mount shipped files and directories"
    for (kind, target), numbers in parts.items():
        if sorted(numbers) != list(range(1, len(numbers) + 1)):
            yield f"the files at {truncate_input(target)} have a missing or duplicate {kind.value}: deploy the stack again"


def _check_path_conflicts(task: TaskSpec, mounts: list[str]) -> Iterator[str]:
    """Yield a message for each secret or config whose target path conflicts with another path. A path conflicts if it
    is already in use, or if another file or mount is located below it. A file inside a mount is allowed, and so is
    anything inside a shipped directory.
    """
    references = list_mounted_files(task.files)
    path_by_reference = {
        use: use.container_path if use.part else "/" + use.get_relative_path(task.runtime) for use in references
    }
    paths = sorted((*path_by_reference.values(), *mounts))
    used_paths = set(mounts)
    for reference in references:
        file_label, path = f"{reference.kind.value} {truncate_input(reference.name)}", path_by_reference[reference]
        if path in used_paths:
            yield f"{file_label}: target {truncate_input(path)} is already used by another file or mount; choose another target"
        elif not reference.part and _is_ancestor_of_any(path, paths):
            yield (
                f"{file_label}: target {truncate_input(path)} is a parent directory of another file or mount; "
                "choose another target"
            )
        used_paths.add(path)


def _is_ancestor_of_any(path: str, paths: Sequence[str]) -> bool:
    """Return True if any of the sorted `paths` is below `path`."""
    below = f"{path}/"
    first = bisect_left(paths, below)
    return first < len(paths) and paths[first].startswith(below)


def find_file_name_problems(kind: FileKind, name: str) -> Iterator[str]:
    if not name:
        yield f"a {kind.value} needs a name"
    elif len(name) > FILE_NAME_LENGTH_MAX:
        yield f"{kind.value} name {quote_input(name)} has {len(name)} characters; at most {FILE_NAME_LENGTH_MAX} are allowed"
    elif not _FILE_NAME_PATTERN.match(name):
        allowed = "letters, digits, '-', '_' and '.', beginning and ending with a letter or digit"
        yield f"{kind.value} name {quote_input(name)} is not allowed: use {allowed}"


def _check_file_target(file_label: str, reference: FileReference, container: ContainerSpec | None) -> Iterator[str]:
    target, path = reference.target or reference.name, reference.container_path
    if container is None:
        if "/" in target or "\0" in target or target in (".", ".."):
            yield f"{file_label}: target {quote_input(target)} must be a plain file name; only container tasks support paths"
    elif "\0" in target or target.startswith("//") or path == "/" or normpath(path) != path:
        yield f"{file_label}: target {quote_input(target)} is not a normalized file path: remove '.', '..' and redundant slashes"
