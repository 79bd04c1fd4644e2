"""Defines the stored record of a data directory that a slot has mounted on a node. It outlives tasks and services.

Each node keeps its own records (`plan/volumes/ledger.py`) and reports them, so the store's copy can lag, and has
nothing about the nodes of earlier releases. The absence of a record therefore proves nothing.
"""

from __future__ import annotations

import re
from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, class_since, ungated
from swarm.model.ids import NEVER, Instant, NodeId, RevisionNumber, ServiceId, Slot, Version
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Shown
from swarm.model.volumes.contents import DirectoryContent

RETENTION_DAYS = 30
"""The days for which a removed service's anonymous volume with ordinary files is kept. A vacation is shorter."""
SHORT_NAME_LENGTH = 12
"""The number of characters of an anonymous volume's name that commands show, and that suffice to refer to it."""
SNAPSHOT_ONLY = "rdb"
"""The `ServedDatabase.version` of a Redis database that has no append-only file."""
DATABASES_PER_MOUNT_MAX = 8
DATABASE_PATH_LENGTH_MAX = 512
OTHER_MOUNTS_MAX = 32
"""The limits of `DataMount.databases`, which keep a record small."""


class DataMountKind(StrEnum):
    """The ways in which a container mounts a data directory."""

    NAMED = "named"
    ANONYMOUS = "anonymous"
    """A volume that the spec mounts without a name."""
    IMAGE = "image"
    """An anonymous volume that only the image declares."""
    BIND = "bind"


@frozen(weakref_slot=False)
class ServedDatabase:
    """A database that a node has seen a slot's processes use. See `served.py`."""

    content: DirectoryContent
    """The kind of database, or FILES for a SQLite file."""
    path: str
    """The database's directory or SQLite file, relative to the mount point. Empty for the mounted directory itself."""
    service_id: ServiceId = ServiceId("")
    revision: RevisionNumber = RevisionNumber(0)
    """The revision of the last task that used the database, or that gave it up."""
    version: str = ""
    """The major version of a PostgreSQL database, as in its file `PG_VERSION`. For Redis, `SNAPSHOT_ONLY` or empty."""
    other_mounts: tuple[int, ...] = ()
    """A checksum of each of the task's other mounts, from which a node can tell whether a later spec has added a mount."""
    is_given_up: bool = False
    """Whether the user has chosen to run the slot without this database."""
    spec_checksum: int = 0
    """A checksum of the image and settings with which the database was last used."""
    is_open: bool = False
    """Whether a process had the database open when its task was last observed."""

    @property
    def is_sqlite(self) -> bool:
        return not self.content.is_database

    @property
    def description(self) -> str:
        """A noun phrase, such as `a PostgreSQL database`."""
        return "a SQLite database" if self.is_sqlite else self.content.description


@union_tag("DataMount")
@class_since(Feature.DATA_SAFETY)
@frozen(weakref_slot=False)
class DataMount:
    """One slot's use of one directory on one node. It ends with the directory, and usually with the node."""

    node_id: NodeId
    kind: DataMountKind
    source: str
    """The volume's name in the engine, or the normalized host path of a bind mount."""
    service_name: str
    slot: Slot
    """The slot, or 0 for a global service."""
    target: str
    """The normalized mount point."""
    content: DirectoryContent = DirectoryContent.UNKNOWN
    stack: str = ""
    service_id: ServiceId = ServiceId("")
    """The last service of this name that mounted the directory."""
    is_in_use: bool = False
    last_used_at: Instant = NEVER
    """The start of the current use, or the end of the last one, by the node's clock."""
    is_read_only: bool = False
    subpath: str = ""
    parent_volume: str = ""
    """For an anonymous volume, the named volume whose mount contains its mount point, if any."""
    is_disposable: bool = False
    """Whether the mount has `volume-home=any`."""
    is_shared: bool = False
    """Whether the directory is on a network file system or belongs to a volume plugin, so other nodes may have it too."""
    device: str = ""
    """For a named volume with `o=bind`, the normalized host path."""
    released_at: Instant = NEVER
    """The start of an anonymous volume's retention period, or `NEVER`. The period pauses while the node is disconnected."""
    version: Version = Version(0)
    departed_host: str = ""
    """The hostname of the node, if it has left the cluster and the slot waits for it. See `plan/volumes/departed.py`."""
    databases: tuple[ServedDatabase, ...] = field(default=(), metadata=ungated("no task is then held to a database"))
    """The databases in the directory that this slot has served. Other slots may mount them without serving them."""
    has_sqlite_file: bool = field(default=False, metadata=ungated("the directory then counts as ordinary files"))
    """Whether the last scan found a SQLite file. That does not change `content`, as SQLite allows several writers."""
    is_untouched: bool = field(default=False, metadata=ungated("the image's files then count as the slot's"))
    """Whether the last scan found only the files that the image has put into this anonymous volume."""
    left_at: Instant = field(default=NEVER, metadata=ungated("no alert then names the directory"))
    """The time at which the slot switched to another directory, by the leader's clock. See `plan/volumes/switches.py`."""
    outdated_file: str = field(default="", metadata=ungated("a deploy then prints no warning"))
    """The container path of a file that the task's image has changed, but whose new version this volume hides."""
    outdated_revision: RevisionNumber = field(default=RevisionNumber(0), metadata=ungated("see `outdated_file`"))
    """The revision whose image the node has compared with this volume to find `outdated_file`."""
    is_comparing: bool = field(default=False, metadata=ungated("see `outdated_file`"))
    """Whether the node is still looking for `outdated_file`."""

    @property
    def id(self) -> str:
        from hashlib import sha256  # loads OpenSSL, which most commands do not need

        key = self.node_id, self.source, self.subpath, self.service_name.casefold(), str(self.slot), self.target
        return sha256("\0".join(key).encode(errors="replace")).hexdigest()[:32]

    @property
    def is_anonymous(self) -> bool:
        return self.kind in (DataMountKind.ANONYMOUS, DataMountKind.IMAGE)

    @property
    def short_source(self) -> str:
        """The source as messages show it and commands accept it."""
        return self.source[:SHORT_NAME_LENGTH] if self.is_anonymous else self.source

    @property
    def has_data(self) -> bool:
        """Whether the directory is not known to be empty."""
        return self.content is not DirectoryContent.EMPTY

    @property
    def has_own_data(self) -> bool:
        """Whether the directory may have files that a task on another node would not get from its image."""
        return self.has_data and not self.is_untouched

    @property
    def is_database(self) -> bool:
        """Whether a scan has found a database that allows only one server."""
        return self.content.is_database

    @property
    def holds_sqlite(self) -> bool:
        """Whether a scan has found a SQLite file, or the slot has used one that lies deeper than a scan goes."""
        return self.has_sqlite_file or any(database.is_sqlite for database in self.databases)

    @property
    def is_served(self) -> bool:
        """Whether the slot has used a database in the directory, and has not given it up."""
        return self.has_data and any(not database.is_given_up for database in self.databases)

    @property
    def has_any_database(self) -> bool:
        """Whether the directory holds a database of any kind. The SQLite files of a cache do not count."""
        return self.is_database or (
            self.has_own_data and not self.is_disposable and (self.holds_sqlite or self.is_served)
        )

    @property
    def description(self) -> str:
        """A noun phrase for the content, such as `a SQLite database` or `files`."""
        if self.is_database or not self.has_any_database:
            return self.content.description
        return self.databases[0].description if self.databases else "a SQLite database"

    @property
    def is_essential(self) -> bool:
        """Whether the directory holds a database, or data that its owner would expect to be in a named volume."""
        return self.has_any_database or (self.has_data and bool(self.parent_volume))

    @property
    def is_cache(self) -> bool:
        """Whether the directory was declared disposable, and is known to hold no database other than SQLite."""
        return self.is_disposable and self.content is DirectoryContent.FILES

    @property
    def can_expire(self) -> bool:
        """Whether the node may delete the directory after `RETENTION_DAYS` without a service. A directory that cannot be
        read may be a database, so it stays.
        """
        return self.is_anonymous and self.content is DirectoryContent.FILES and not self.is_essential

    @property
    def expires_at(self) -> Instant | None:
        """The estimated time at which the node deletes the directory, or None if no deletion is scheduled."""
        return Instant(self.released_at + RETENTION_DAYS * 86_400) if self.can_expire and self.released_at else None

    @property
    def recency(self) -> tuple[bool, Instant]:
        """A sort key that is highest for the directory that was used last."""
        return self.is_in_use, self.last_used_at


class DataChoice(StrEnum):
    """The databases that a revision's author allows its tasks to serve.

    A database in a volume or host path that the spec newly names is always allowed.
    """

    KEEP = "keep"
    """Only the slot's database."""
    RETURN = "return"
    """Also a database that the slot has served earlier. This is the choice of a rollback."""
    ANY = "any"
    """Any database, or none. This is the choice of `--yes`."""


@frozen(weakref_slot=False)
class DataCheck:
    """What a node needs from the leader to check a task's databases."""

    choice: DataChoice = DataChoice.KEEP
    records: tuple[DataMount, ...] = ()
    """The slot's records that have databases, and the records of removed services for the volumes and host paths that
    the task mounts. The task's node may not have these records, because a named volume can move between nodes.
    """


@frozen
class AnonymousVolumeView:
    """An anonymous volume as commands show it. See `DataMount`."""

    name: Shown[str]
    node_id: Shown[NodeId]
    """Empty if the host has left the cluster."""
    node: Shown[str]
    stack: Shown[str]
    service: Shown[str]
    slot: Shown[Slot]
    target: Shown[str]
    content: Shown[DirectoryContent]
    is_in_use: Shown[bool]
    last_used_at: Shown[Instant]
    is_disposable: Shown[bool]
    can_expire: Shown[bool]
    expires_at: Shown[Instant | None]

    @property
    def short_name(self) -> str:
        return self.name[:SHORT_NAME_LENGTH]


def may_name_anonymous_volume(name: str) -> bool:
    """Return True if a name has the form of an anonymous volume's, or of a long enough prefix of one."""
    return len(name) >= SHORT_NAME_LENGTH and re.fullmatch(r"[0-9a-f]+", name) is not None
