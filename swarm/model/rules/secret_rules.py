"""Rules for secrets and configs, and for how tasks use them. Part of the rules in `validate.py`."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from posixpath import normpath

from swarm.model.specs import ContainerSpec, FileUse, TaskSpec
from swarm.model.states import FileKind
from swarm.model.text.quote import brief, quoted

FILE_NAME_LENGTH_MAX = 64
FILE_BYTES_MAX = {FileKind.SECRET: 500 * 1024 - 1, FileKind.CONFIG: 1000 * 1024 - 1}
"""As in Docker Swarm. All managers keep all files in memory, and a change must fit into one log entry."""
TEMPLATES = "golang"
"""The template driver, by Docker's name."""
FILES_OF_TASK_MAX = 256
"""A task fetches each file when it starts, so larger numbers are likely a mistake."""
MODE_MAX = 0o1777
"""With the sticky bit, which has no effect on a file: 777 in decimal, as people write it to Docker's API, has it."""
ID_MAX = (1 << 32) - 2
"""The highest id of a user or group; the next one means "none"."""

_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?\Z")
_DRIVER = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9._:/-]{0,254}\Z")
"""The name of an engine's plugin, which may be that of an image."""


def file_problems(kind: FileKind, name: str, data: bytes, driver: str = "") -> list[str]:
    """All problems of a new version of a secret or config; empty if it is valid."""
    wrong = [*_name(kind, name)]
    if len(name) > FILE_NAME_LENGTH_MAX:
        name = brief(name)
    if driver and kind is not FileKind.SECRET:
        wrong.append(f"{kind.value} {name} cannot have a driver; secrets can")
    elif driver and (not _DRIVER.match(driver) or ".." in driver):
        wrong.append(f"{quoted(driver)} is not the name of a secret driver")
    elif driver and data:
        wrong.append(f"{kind.value} {name} has content and a driver; it may have one of them")
    elif driver:
        pass  # the driver's answers are checked when they arrive
    elif not data:
        wrong.append(f"{kind.value} {name} is empty; it must have a byte or more")
    elif len(data) > FILE_BYTES_MAX[kind]:
        wrong.append(f"{kind.value} {name} has {len(data)} bytes; {FILE_BYTES_MAX[kind]} are allowed")
    return wrong


def use_problems(task: TaskSpec) -> Iterator[str]:
    """All problems in how a task uses secrets and configs."""
    if len(task.files) > FILES_OF_TASK_MAX:
        yield f"a task gets {len(task.files)} secrets and configs; {FILES_OF_TASK_MAX} are allowed"
        return
    container = task.runtime if isinstance(task.runtime, ContainerSpec) else None
    for use in task.files:
        what = f"{use.kind.value} {brief(use.name)}"
        yield from _name(use.kind, use.name)
        yield from _target(what, use, container)
        if use.mode is not None and not 0 <= use.mode <= MODE_MAX:
            yield f"{what}: mode {use.mode:o} is not between 0 and 1777"
        for field, id in (("uid", use.uid), ("gid", use.gid)):
            if id is not None and container is None:
                yield f"{what}: {field} is for containers; a process owns its files"
            elif id is not None and not 0 <= id <= ID_MAX:
                yield f"{what}: {field} {id} is not between 0 and {ID_MAX}"
    yield from _clashes(task, [] if container is None else [normpath(mount.target) for mount in container.mounts])


def _clashes(task: TaskSpec, mounts: list[str]) -> Iterator[str]:
    """Two files or mounts at the same path, or one below a file. A file may lie inside a mount."""
    places = {use: "/" + use.place(task.runtime) for use in task.files}
    paths = sorted((*places.values(), *mounts))
    taken = set(mounts)
    for use in task.files:
        what, place = f"{use.kind.value} {brief(use.name)}", places[use]
        if place in taken:
            yield f"{what}: {brief(place)} is taken by another file or mount; give it another target"
        elif _lies_above_any(place, paths):
            yield (
                f"{what}: {brief(place)} is a directory, since another file or mount lies below it; give it another target"
            )
        taken.add(place)


def _lies_above_any(place: str, paths: Sequence[str]) -> bool:
    """Whether one of the sorted `paths` lies below `place`."""
    below = f"{place}/"
    first = bisect_left(paths, below)
    return first < len(paths) and paths[first].startswith(below)


def _name(kind: FileKind, name: str) -> Iterator[str]:
    if not name:
        yield f"a {kind.value} needs a name"
    elif len(name) > FILE_NAME_LENGTH_MAX:
        yield f"{kind.value} name {quoted(name)} has {len(name)} characters; {FILE_NAME_LENGTH_MAX} are allowed"
    elif not _NAME.match(name):
        allowed = "letters, digits, '-', '_' and '.', beginning and ending with a letter or digit"
        yield f"{kind.value} name {quoted(name)} is not allowed: use {allowed}"


def _target(what: str, use: FileUse, container: ContainerSpec | None) -> Iterator[str]:
    target, path = use.target or use.name, use.container_path
    if container is None:
        if "/" in target or "\0" in target or target in (".", ".."):
            yield f"{what}: target {quoted(target)} is a path; outside of containers it must be a plain name"
    elif "\0" in target or target.startswith("//") or path == "/" or normpath(path) != path:
        yield f"{what}: target {quoted(target)} is not the path of a file: leave out '.', '..' and superfluous slashes"
