"""Decides whether a container may start beside the other containers that write to its directories. Pure.

The invariant: a node never starts a server on an exclusive directory while the same server runs on it.

1. Two containers are *rivals* if they are tasks of one service, or run the same server. Other programs never wait.
2. Rivals share a directory if their mounts are equal or nested. The `writers` setting decides first.
3. Without a setting, the directory is exclusive if it holds a database, or if both servers are about to put theirs
   there. A database that demonstrably belongs to only one of them, or to a third container, does not count.
4. A server needs a moment to create its database, so a rival of a container that has just started gives it that time.

The decision concerns starts only. It never stops a container.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import TaskId
from swarm.model.states import Writers
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.programs import Program, is_same_server
from swarm.model.volumes.server_directories import list_named_files
from swarm.model.volumes.writers import is_exclusive

PROGRAM_HEAD_START_S = 3.0
"""Seconds that an unknown program gets to create a database in an empty directory. Ordinary replicas pay this once."""
SERVER_HEAD_START_S = 20.0
"""Seconds that a well-known server gets to create its database."""

Contents = Mapping[PurePosixPath, DirectoryContent]


@frozen
class WrittenDirectory:
    """A writable mount of a container."""

    path: PurePosixPath
    """The directory's identity on this node, which is the same however it is mounted."""
    target: str
    source: str
    """The volume's name, or the path on the host, as the user knows it."""
    writers: Writers = Writers.AUTO

    def overlaps(self, other: WrittenDirectory) -> bool:
        return self.path.is_relative_to(other.path) or other.path.is_relative_to(self.path)


@frozen
class Writer:
    """A container that has writable mounts."""

    name: str
    program: Program
    directories: tuple[WrittenDirectory, ...]
    task_id: TaskId = TaskId("")
    """The container's task, or empty if this cluster does not manage the container."""
    service_name: str = ""
    """The service of which the container is a replica. Empty for a one-off task and for a foreign container."""
    image_id: str = ""
    server_directory: str = ""
    """The result of `find_server_directory`."""
    age_s: float | None = None
    """Seconds since the container started, or None if it is about to start."""
    stop_command: str = ""
    """The shell command that stops a foreign container."""

    @property
    def is_one_off(self) -> bool:
        return bool(self.task_id) and not self.service_name

    @property
    def database_path(self) -> PurePosixPath | None:
        """The identity of `server_directory`, or None if it is unknown or not on a mount."""
        inside = PurePosixPath(self.server_directory)
        mounts = [directory for directory in self.directories if inside.is_relative_to(directory.target)]
        mount = max(mounts, key=lambda directory: len(directory.target), default=None)
        return None if mount is None else mount.path / inside.relative_to(mount.target)


@frozen
class StartRequest:
    """A container that is about to start, and the containers that run or were about to start before it."""

    own: Writer
    others: Sequence[Writer]
    is_batch: bool = False
    """Whether it is a job or a one-off task. Short tasks would run one at a time if each gave the last a head start."""
    has_own_command: bool = False
    """Whether it is a one-off task with a command from the user."""


@frozen
class StartObstacle:
    """The reason that a container cannot start yet."""

    other: Writer
    source: str
    content: DirectoryContent
    is_certain: bool
    """True if the other container has to end. False if the answer will be known in a moment."""


@frozen
class _SharedDirectory:
    other: Writer
    path: PurePosixPath
    source: str
    writers: Writers


def list_paths_to_scan(request: StartRequest) -> list[PurePosixPath]:
    """Return the directories whose content `find_start_obstacle` needs."""
    paths = (path for shared in _list_shared(request) for path in (shared.path, shared.other.database_path))
    return list(dict.fromkeys(filter(None, paths)))


def find_start_obstacle(request: StartRequest, contents: Contents) -> StartObstacle | None:
    """Return the reason that the container has to wait, or None if it may start."""
    contested = [shared for shared in _list_shared(request) if not _is_database_apart(request, shared, contents)]
    # The oldest rival comes first: it is the one to name, and the one that had the time to create a database.
    contested.sort(key=lambda shared: (shared.other.age_s is None, -(shared.other.age_s or 0.0)))
    oldest: dict[PurePosixPath, _SharedDirectory] = {}
    for shared in contested:
        content = _predict_database(request.own, shared) or contents[shared.path]
        if is_exclusive(shared.writers, content):
            return StartObstacle(shared.other, shared.source, content, is_certain=shared.other.age_s is not None)
        oldest.setdefault(shared.path, shared)
    for path, shared in oldest.items():
        if (shared.other.age_s or 0.0) < _choose_head_start_s(request, shared.other, contents[path]):
            return StartObstacle(shared.other, shared.source, contents[path], is_certain=False)
    return None


def _list_shared(request: StartRequest) -> Iterator[_SharedDirectory]:
    """Yield the directories that the container shares with a rival, unless the user allows many writers."""
    own = request.own
    for other in request.others:
        if not _is_rival(request, other):
            continue
        for mine in own.directories:
            for theirs in filter(mine.overlaps, other.directories):
                # Within a service, the starting task has the current setting. Between services, the stricter one wins.
                settings = {mine.writers} if _is_same_service(own, other) else {mine.writers, theirs.writers}
                if Writers.ONE in settings or Writers.MANY not in settings:
                    inner = mine if mine.path.is_relative_to(theirs.path) else theirs
                    writers = Writers.ONE if Writers.ONE in settings else Writers.AUTO
                    yield _SharedDirectory(other, inner.path, mine.source, writers)


def _is_same_service(own: Writer, other: Writer) -> bool:
    return bool(own.service_name) and own.service_name == other.service_name


def _is_rival(request: StartRequest, other: Writer) -> bool:
    own, program = request.own, other.program
    if request.has_own_command and other.is_one_off and not own.program.server:
        return False  # two shells, or two clients
    if own.image_id and own.image_id == other.image_id:  # a built image is renamed with its service
        program = evolve(program, image_name=own.program.image_name)
    return _is_same_service(own, other) or is_same_server(own.program, program)


def _is_database_apart(request: StartRequest, shared: _SharedDirectory, contents: Contents) -> bool:
    """Return True if the two rivals are known not to serve the same database from this directory."""
    own, other = request.own, shared.other
    if shared.writers is Writers.ONE:
        return False
    # The rival's database is where its options say, and the new server has another place.
    if other.database_path and contents[other.database_path] is other.program.server:
        mine = own.database_path
        return mine is not None and not mine.is_relative_to(other.database_path)
    # A third container is the server, so these are replicas of something like a backup tool.
    return not (own.program.server or other.program.server) and any(
        third.program.server is contents[shared.path] and directory.path.is_relative_to(shared.path)
        for third in request.others
        if third.age_s is not None
        for directory in third.directories
    )


def _predict_database(own: Writer, shared: _SharedDirectory) -> DirectoryContent | None:
    """Return the database that both servers would keep in the directory, even if it is not there yet or unreadable."""
    other, path = shared.other, own.database_path
    is_same_place = path is not None and path == other.database_path and path.is_relative_to(shared.path)
    return (
        own.program.server
        if is_same_place and list_named_files(own.program) == list_named_files(other.program)
        else None
    )


def _choose_head_start_s(request: StartRequest, other: Writer, content: DirectoryContent) -> float:
    if other.program.server:
        return SERVER_HEAD_START_S
    return 0.0 if request.is_batch or content is DirectoryContent.FILES else PROGRAM_HEAD_START_S
