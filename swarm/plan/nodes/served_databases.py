"""Decides whether a starting task keeps its slot's databases, from what its processes are seen to use. Pure.

`model/volumes/served.py` states the rule. For each database that the slot served last, the first case that applies decides:

    the task                                                        verdict
    has a volume or host path that the user has named in its place  passes
    finds that the database no longer exists                        passes
    uses the database                                               passes
    uses another one of that kind, which the user has chosen        passes
    uses any other one of that kind                                 fails
    uses none                                                       waits

If an update has changed a server, its task fails after waiting for `OPEN_TIMEOUT_S`, but not while its health check has
yet to pass. Every other waiting task passes once it has finished starting, because failing it would bring no old
version back, and applications open SQLite files on demand.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from enum import Enum, auto
from pathlib import PurePosixPath
from posixpath import basename, join, normpath
from zlib import crc32

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import RevisionNumber, ServiceId
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import (
    DATABASE_PATH_LENGTH_MAX,
    DATABASES_PER_MOUNT_MAX,
    OTHER_MOUNTS_MAX,
    DataChoice,
    DataMount,
    ServedDatabase,
)
from swarm.model.volumes.served import SlotDatabase, list_current_databases, list_served_databases

OPEN_TIMEOUT_S = 60.0
"""Seconds within which a server must open its database. Crash recovery happens afterward, and so does not count."""
SETTLE_S = 5.0
"""Seconds after which a task is assumed to have finished starting, if neither a health check nor a port shows that."""
SSH_PORT = 22
"""A port that says nothing about the application, because some images start an SSH server before it."""
_SERIES_PATTERN = re.compile(r"[0-9]{4}")
"""Matches the path of a SQLite file with a date or a serial number, such as a backup. The next one has another path."""
_SCRATCH_PATTERN = re.compile(r"^(/var)?/(tmp|cache)/|/\.")
"""Matches the places outside the mounts in which libraries keep SQLite files of their own."""


@frozen
class ContainerMount:
    """One of a task's mounts."""

    target: str
    source: str
    """As in `DataMount`. Empty for a tmpfs."""
    subpath: str = ""
    is_named: bool = False
    """Whether the spec names the source."""
    is_read_only: bool = False
    record_id: str = ""
    """The ID of the mount's record, if it has one."""

    @property
    def directory(self) -> PurePosixPath:
        """The identity of the mounted directory."""
        return PurePosixPath(self.source, self.subpath)

    @property
    def checksum(self) -> int:
        return crc32(f"{self.directory}\0{self.target}".encode(errors="replace"))


@frozen
class UsedDatabase:
    """A database that a container's processes use. The fields are those of `ServedDatabase`."""

    content: DirectoryContent
    path: str
    """The absolute path in the container."""
    version: str = ""
    is_open: bool = True
    """False for a SQLite file that has only changed."""
    is_new: bool = False
    """Whether a server's directory has nothing that is older than the container."""


@frozen
class DatabaseUse:
    """One observation of a running container."""

    used: tuple[UsedDatabase, ...] = ()
    missing: frozenset[str] = frozenset()
    """The requested paths at which there is no database."""
    age_s: float = 0.0
    """Seconds since the container started."""
    ports: frozenset[int] | None = None
    """The TCP ports on which the container listens, or None if they cannot be seen."""


@frozen
class TaskData:
    """What a node knows about the data of one task and its slot."""

    service_id: ServiceId
    revision: RevisionNumber
    stack: str
    mounts: tuple[ContainerMount, ...]
    records: tuple[DataMount, ...]
    """The node's records of the slot, and those of `DataCheck.records` that the node does not have itself."""
    choice: DataChoice = DataChoice.KEEP
    is_update: bool = False
    routed_ports: tuple[int, ...] = ()
    spec_checksum: int = 0

    def list_mounts_above(self, path: str) -> list[ContainerMount]:
        """Return the mounts that contain a path in the container, the one that provides it first."""
        mounts = [mount for mount in self.mounts if PurePosixPath(path).is_relative_to(mount.target)]
        return sorted(mounts, key=lambda mount: -len(mount.target))

    def identify(self, path: str) -> PurePosixPath | None:
        """Return the mount's source joined with the rest of a container path, or None if the path is not stored persistently."""
        mount = next(iter(self.list_mounts_above(path)), None)
        return mount.directory / PurePosixPath(path).relative_to(mount.target) if mount and mount.source else None

    def locate(self, served: SlotDatabase) -> str:
        """Return the path at which the task can write to a database, or an empty string."""
        identity = identify_database(served)
        paths = (normpath(join(it.target, identity.relative_to(it.directory))) for it in self.list_mounts_of(served))
        return next((path for path in paths if self.identify(path) == identity), "")

    def list_mounts_of(self, served: SlotDatabase) -> list[ContainerMount]:
        """Return the writable mounts that contain a database. Another mount may hide it."""
        identity = identify_database(served)
        return [it for it in self.mounts if it.source and not it.is_read_only and identity.is_relative_to(it.directory)]

    def differs_from_server_of(self, served: SlotDatabase) -> bool:
        """Return True if the image or a setting has changed since the database was last used."""
        return (served.database.service_id, served.database.spec_checksum) != (self.service_id, self.spec_checksum)


class Outcome(Enum):
    PASSES = auto()
    WAITS = auto()
    FAILS = auto()


@frozen
class Verdict:
    outcome: Outcome
    reason: str = ""
    """If the task fails, its error message. If it is waiting to open a required database, a description of that database."""


def identify_database(served: SlotDatabase) -> PurePosixPath:
    """Return a value that is the same however the database is mounted."""
    return PurePosixPath(served.record.source, served.record.subpath, served.database.path)


def list_held_databases(task: TaskData) -> list[SlotDatabase]:
    """Return the databases that the task is checked against."""
    return [
        served
        for served in list_current_databases(task.records, task.service_id)
        if not _is_released(task, served) and _is_inherited(task, served)
        # Check SQLite files only after a change to the spec. After a mere restart, the application itself chose any new
        # file.
        if task.differs_from_server_of(served) or not served.database.is_sqlite
    ]


def _is_inherited(task: TaskData, served: SlotDatabase) -> bool:
    """Return False for the data of an unrelated service that had the same name, such as `test`."""
    is_same_stack = bool(task.stack) and served.record.stack == task.stack
    return served.database.service_id == task.service_id or is_same_stack or bool(task.list_mounts_of(served))


def _is_released(task: TaskData, served: SlotDatabase) -> bool:
    """Return True if the user has allowed any database, or has mounted another volume or host path in this database's place."""
    mounts = task.list_mounts_above(served.container_path)
    # If the database is still mounted, only the innermost mount at its old path can replace it.
    replacing = mounts[:1] if task.locate(served) else mounts
    return task.choice is DataChoice.ANY or any(is_newly_named(mount, served) for mount in replacing)


def is_newly_named(mount: ContainerMount, served: SlotDatabase) -> bool:
    """Return True if the mount is a volume or host path that the spec has added since the database was served."""
    is_own = identify_database(served).is_relative_to(mount.directory)
    return mount.is_named and not is_own and mount.checksum not in served.database.other_mounts


# --- the check -----------------------------------------------------------------------------------------------------
def judge_start(
    task: TaskData, use: DatabaseUse, *, is_healthy: bool | None, used_by_others: Collection[PurePosixPath] = ()
) -> Verdict:
    """Return the verdict on a running task. `is_healthy` is None if it has no health check.

    `used_by_others` identifies the databases that the node's other tasks use. This task need not open those databases.
    """
    held = [it for it in list_held_databases(task) if task.locate(it) not in use.missing]
    used = {task.identify(it.path) for it in use.used}
    opened_kinds = {it.kind for it in held if identify_database(it) in used}
    has_opened_sqlite = any(it.database.is_sqlite and it.kind in opened_kinds for it in held)

    verdict = Verdict(Outcome.PASSES)
    for served in (it for it in held if it.kind not in opened_kinds):
        is_settled = _has_finished_starting(task, served, use, is_healthy=is_healthy)
        # A SQLite file with another name is a substitute only if the old task kept its file open, and the new task has
        # opened none of the slot's SQLite files.
        any_name = served.database.is_open and task.is_update and is_settled and not has_opened_sqlite
        others = list(_list_substitutes(task, served, use, any_name=any_name))
        if any(_is_chosen(task, served, other) for other in others):
            continue
        if others:
            return Verdict(Outcome.FAILS, _describe_substitution(served, others[0]))
        if not must_open(task, served) or identify_database(served) in used_by_others:
            verdict = verdict if is_settled or verdict.reason else Verdict(Outcome.WAITS)
        elif is_healthy is not False and use.age_s >= OPEN_TIMEOUT_S:
            return Verdict(Outcome.FAILS, _describe_failure(served, f"ran for {OPEN_TIMEOUT_S:g} s without opening"))
        else:
            verdict = Verdict(Outcome.WAITS, describe_database(served))
    return verdict


def _has_finished_starting(task: TaskData, served: SlotDatabase, use: DatabaseUse, *, is_healthy: bool | None) -> bool:
    """Return True if the task appears to have finished starting, so that it would have created any new database by now."""
    if use.age_s >= OPEN_TIMEOUT_S:
        return True
    if is_healthy is not None:
        return is_healthy
    if use.ports is None:
        return use.age_s >= SETTLE_S
    if task.routed_ports:
        return not use.ports.isdisjoint(task.routed_ports)
    will_listen = served.database.is_open and not served.database.is_sqlite and task.differs_from_server_of(served)
    return bool(use.ports - {SSH_PORT}) or (use.age_s >= SETTLE_S and not will_listen)


def must_open(task: TaskData, served: SlotDatabase) -> bool:
    """Return True if the task must use the database before it may become ready.

    Return False if the spec no longer mounts the database's named volume or host path. The leader has already checked
    that change, because it knows whether another service takes over the database.
    """
    database = served.database
    was_server = database.is_open and not database.is_sqlite and database.service_id == task.service_id
    is_change = task.is_update and task.choice is DataChoice.KEEP and task.differs_from_server_of(served)
    is_expected = (served.record.is_anonymous or bool(task.list_mounts_of(served))) and not served.may_be_cache
    return was_server and is_change and is_expected


def _list_substitutes(
    task: TaskData, served: SlotDatabase, use: DatabaseUse, *, any_name: bool
) -> Iterator[UsedDatabase]:
    """Yield the used databases that take the place of `served`."""
    known = set(map(identify_database, list_served_databases(task.records)))
    for other in (it for it in use.used if it.content is served.database.content):
        identity = task.identify(other.path)
        is_namesake = basename(other.path) == basename(served.container_path)
        is_unknown = identity not in known if identity else other.is_open and not _SCRATCH_PATTERN.search(other.path)
        if not served.database.is_sqlite or is_namesake or (any_name and is_unknown):
            yield other


def _is_chosen(task: TaskData, served: SlotDatabase, other: UsedDatabase) -> bool:
    """Return True if the other database is in storage that the user has named, or the slot deliberately returns to it."""
    identity = task.identify(other.path)
    if identity is None:
        return False
    mount = task.list_mounts_above(other.path)[0]
    was_served = identity in map(identify_database, list_served_databases(task.records))
    is_other_storage = mount.source != served.record.source and mount.checksum not in served.database.other_mounts
    return is_newly_named(mount, served) or (was_served and (is_other_storage or task.choice is DataChoice.RETURN))


def describe_database(served: SlotDatabase) -> str:
    record = served.record
    place = "an anonymous volume" if record.is_anonymous else record.source
    return f"{served.database.description} at {served.container_path} in {place}"


def _describe_substitution(served: SlotDatabase, other: UsedDatabase) -> str:
    if other.is_new:  # the server was killed while it initialized the directory, and would not start on it
        return _describe_failure(served, f"began to create a database in {other.path} instead of using", other.path)
    return _describe_failure(served, f"began to use {other.path} instead of")


def _describe_failure(served: SlotDatabase, what: str, leftover: str = "") -> str:
    clean_up = leftover and f"delete what it has left in {leftover} and "
    return (
        f"stopped because it {what} its data, {describe_database(served)}; keep the old image and settings, "
        f"or, to start without that data, {clean_up}repeat the command with --yes"
    )


# --- the records ---------------------------------------------------------------------------------------------------
def update_databases(task: TaskData, record: DataMount, use: DatabaseUse) -> tuple[ServedDatabase, ...]:
    """Return `record.databases` after an observation of a task that has passed its check.

    A database that is not in use stays, because its server may be restarting, and a later task may return to it.
    """
    databases = {it.path: it for it in _list_remaining(task, record, use)}
    for used in use.used:
        mount = next(iter(task.list_mounts_above(used.path)), None)
        if mount is None or mount.record_id != record.id or len(used.path) > DATABASE_PATH_LENGTH_MAX:
            continue
        path = used.path.removeprefix(mount.target).lstrip("/")
        if not used.content.is_database and _SERIES_PATTERN.search(path):
            continue
        others = sorted(it.checksum for it in task.mounts if it.source and it is not mount)[:OTHER_MOUNTS_MAX]
        databases[path] = ServedDatabase(
            used.content,
            path,
            task.service_id,
            task.revision,
            used.version,
            tuple(others),
            spec_checksum=task.spec_checksum,
            is_open=used.is_open,
        )
    return _limit_databases(task, databases.values())


def _list_remaining(task: TaskData, record: DataMount, use: DatabaseUse) -> Iterator[ServedDatabase]:
    for database in record.databases:
        served = SlotDatabase(record, database)
        if task.locate(served) in use.missing:
            continue
        is_own = (database.service_id, database.revision) == (task.service_id, task.revision)
        is_passed_over = not is_own and not database.is_given_up
        if is_passed_over and use.age_s >= OPEN_TIMEOUT_S and _is_released(task, served):
            yield evolve(database, service_id=task.service_id, revision=task.revision, is_given_up=True)
        else:  # only the revision that used the database can show that it is now closed
            yield evolve(database, is_open=False) if is_own else database


def _limit_databases(task: TaskData, databases: Iterable[ServedDatabase]) -> tuple[ServedDatabase, ...]:
    def rank(it: ServedDatabase) -> tuple[bool, bool, bool, int, str]:
        return it.is_sqlite, it.is_given_up, it.service_id != task.service_id, -it.revision, it.path

    return tuple(sorted(databases, key=rank)[:DATABASES_PER_MOUNT_MAX])
