"""Decides whether a starting task keeps its slot's databases, from what its processes are seen to use. Pure.

`model/volumes/served.py` states the rule. For each database that the slot served last, the first case that applies decides:

    the task                                                        verdict
    has a volume or host path that the user has named in its place  passes
    finds that the database no longer exists                        passes
    uses the database                                               passes
    uses another one of that kind, which the user has chosen        passes
    uses any other one of that kind                                 fails
    uses none                                                       waits

An update of a server waits for `OPEN_TIMEOUT_S`, and then fails. Every other task passes once it has had its chance to
create another database: failing it would bring no old version back, and applications open SQLite files on demand.
"""

from __future__ import annotations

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
    DataMount,
    ServedDatabase,
)
from swarm.model.volumes.served import DataChoice, SlotDatabase, list_current_databases, list_served_databases

OPEN_TIMEOUT_S = 60.0
"""Seconds within which a server must open its database. Crash recovery begins with that, and so does not count."""
SETTLE_S = 5.0
"""Seconds that a task gets to create another database, if nothing shows when it has finished starting."""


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


@frozen
class DatabaseUse:
    """One observation of a running container."""

    used: tuple[UsedDatabase, ...] = ()
    missing: frozenset[str] = frozenset()
    """Those of the requested paths at which there is no database."""
    age_s: float = 0.0
    """Seconds since the container started."""
    is_listening: bool | None = None
    """Whether the container listens on a TCP port, or None if that cannot be seen."""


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
    has_routes: bool = False

    def list_mounts_above(self, path: str) -> list[ContainerMount]:
        """Return the mounts that contain a path in the container, the one that provides it first."""
        mounts = [mount for mount in self.mounts if PurePosixPath(path).is_relative_to(mount.target)]
        return sorted(mounts, key=lambda mount: -len(mount.target))

    def identify(self, path: str) -> PurePosixPath | None:
        """Return the identity of a path in the container, or None if it ends with the container."""
        mount = next(iter(self.list_mounts_above(path)), None)
        return mount.directory / PurePosixPath(path).relative_to(mount.target) if mount and mount.source else None

    def locate(self, served: SlotDatabase) -> str:
        """Return the path at which the task can write to a database, or an empty string."""
        identity = identify_database(served)
        for mount in self.mounts:
            if mount.source and not mount.is_read_only and identity.is_relative_to(mount.directory):
                return normpath(join(mount.target, identity.relative_to(mount.directory)))
        return ""


class Outcome(Enum):
    PASSES = auto()
    WAITS = auto()
    FAILS = auto()


@frozen
class Verdict:
    outcome: Outcome
    reason: str = ""
    """For a failure, the task's error. While a task waits for a database that it must open, that database."""


def identify_database(served: SlotDatabase) -> PurePosixPath:
    """Return a value that is the same however the database is mounted."""
    return PurePosixPath(served.record.source, served.record.subpath, served.database.path)


def list_held_databases(task: TaskData) -> list[SlotDatabase]:
    """Return the databases that the task is checked against."""
    return [
        served
        for served in list_current_databases(task.records, task.service_id)
        if not _is_released(task, served) and _is_inherited(task, served)
        # Only a change moves an application's files. After a restart, a new file is its own doing.
        if not (served.database.is_sqlite and _is_from_this_revision(task, served.database))
    ]


def _is_from_this_revision(task: TaskData, database: ServedDatabase) -> bool:
    return (database.service_id, database.revision) == (task.service_id, task.revision)


def _is_inherited(task: TaskData, served: SlotDatabase) -> bool:
    """Return False for the data of an unrelated service that had the same name, such as `test`."""
    is_same_stack = bool(task.stack) and served.record.stack == task.stack
    return served.database.service_id == task.service_id or is_same_stack or bool(task.locate(served))


def _is_released(task: TaskData, served: SlotDatabase) -> bool:
    """Return True if the user has allowed any database, or has named other storage where this one was."""
    mounts = task.list_mounts_above(served.container_path)
    # A mount above the one that still provides the database hides nothing.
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

    `used_by_others` identifies the databases that the node's other tasks use. Those are not left behind.
    """
    expects_signal = is_healthy is not None or (task.has_routes and use.is_listening is not None)
    patience_s = OPEN_TIMEOUT_S if expects_signal else SETTLE_S
    is_settled = bool(is_healthy or use.is_listening) or use.age_s >= patience_s
    held = [it for it in list_held_databases(task) if task.locate(it) not in use.missing]
    used = {task.identify(it.path) for it in use.used}
    opened_kinds = {it.kind for it in held if identify_database(it) in used}
    has_opened_sqlite = any(it.database.is_sqlite and it.kind in opened_kinds for it in held)

    verdict = Verdict(Outcome.PASSES)
    for served in (it for it in held if it.kind not in opened_kinds):
        # A file with another name counts only once it is clear that the application uses none of the old ones.
        any_name = served.database.is_sqlite and task.is_update and is_settled and not has_opened_sqlite
        others = list(_list_substitutes(task, served, use, any_name=any_name))
        if any(_is_chosen(task, served, other) for other in others):
            continue
        if others:
            return Verdict(Outcome.FAILS, _describe_failure(served, f"began to use {others[0].path} instead of"))
        if not must_open(task, served) or identify_database(served) in used_by_others:
            verdict = verdict if is_settled or verdict.reason else Verdict(Outcome.WAITS)
        elif is_healthy is not False and use.age_s >= OPEN_TIMEOUT_S:
            return Verdict(Outcome.FAILS, _describe_failure(served, f"ran for {OPEN_TIMEOUT_S:g} s without opening"))
        else:
            verdict = Verdict(Outcome.WAITS, describe_database(served))
    return verdict


def must_open(task: TaskData, served: SlotDatabase) -> bool:
    """Return True if the task may not become ready without using the database.

    A spec that no longer mounts a named source has been judged by the leader, which knows whether another service takes over.
    """
    is_expected = bool(task.locate(served)) or served.record.is_anonymous
    is_change = task.is_update and task.choice is DataChoice.KEEP and not _is_from_this_revision(task, served.database)
    return is_change and is_expected and not served.database.is_sqlite and served.database.service_id == task.service_id


def _list_substitutes(
    task: TaskData, served: SlotDatabase, use: DatabaseUse, *, any_name: bool
) -> Iterator[UsedDatabase]:
    """Yield the used databases that take the place of `served`."""
    known = set(map(identify_database, list_served_databases(task.records)))
    for other in (it for it in use.used if it.content is served.database.content):
        identity = task.identify(other.path)
        is_namesake = basename(other.path) == basename(served.container_path)
        if not served.database.is_sqlite or is_namesake or (any_name and identity and identity not in known):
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


def _describe_failure(served: SlotDatabase, what: str) -> str:
    return (
        f"stopped because it {what} its data, {describe_database(served)}; keep the old image and settings, "
        "or, to start without that data, repeat the command with --yes"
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
        others = sorted(it.checksum for it in task.mounts if it.source and it is not mount)[:OTHER_MOUNTS_MAX]
        databases[path] = ServedDatabase(
            used.content, path, task.service_id, task.revision, used.version, tuple(others)
        )
    return _limit_databases(task, databases.values())


def _list_remaining(task: TaskData, record: DataMount, use: DatabaseUse) -> Iterator[ServedDatabase]:
    for database in record.databases:
        served = SlotDatabase(record, database)
        if task.locate(served) in use.missing:
            continue
        is_passed_over = not _is_from_this_revision(task, database) and not database.is_given_up
        if is_passed_over and use.age_s >= OPEN_TIMEOUT_S and _is_released(task, served):
            yield evolve(database, service_id=task.service_id, revision=task.revision, is_given_up=True)
        else:
            yield database


def _limit_databases(task: TaskData, databases: Iterable[ServedDatabase]) -> tuple[ServedDatabase, ...]:
    def rank(it: ServedDatabase) -> tuple[bool, bool, bool, int, str]:
        return it.is_sqlite, it.is_given_up, it.service_id != task.service_id, -it.revision, it.path

    return tuple(sorted(databases, key=rank)[:DATABASES_PER_MOUNT_MAX])
