"""Defines the rule for data, and finds the databases that a slot must keep under that rule. Pure.

**A slot that has served a database never serves another one, or none, unless the user chose that.**

Each node records which databases a slot's processes use (`DataMount.databases`), and checks the slot's next task against
those records (`plan/nodes/served_databases.py`). The leader reads the same records to refuse a change early.
"""

from __future__ import annotations

from collections.abc import Iterable
from posixpath import basename, join, normpath

from swarm.classes import frozen
from swarm.model.ids import ServiceId
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind, ServedDatabase


@frozen
class SlotDatabase:
    """A served database, with the record of the directory that holds it."""

    record: DataMount
    database: ServedDatabase

    @property
    def container_path(self) -> str:
        """The path at which the slot saw the database."""
        return normpath(join(self.record.target, self.database.path))

    @property
    def may_be_cache(self) -> bool:
        """Whether this is the snapshot that Redis saves in its image's volume, even if nobody has asked for storage."""
        return self.database.content is DirectoryContent.REDIS and self.record.kind is DataMountKind.IMAGE

    @property
    def kind(self) -> str:
        """The database's type, or for SQLite, its file name. Databases of the same kind can take each other's place."""
        return f"/{basename(self.container_path)}" if self.database.is_sqlite else self.database.content.value


def list_served_databases(records: Iterable[DataMount]) -> list[SlotDatabase]:
    """Return all databases that the records show, except in directories that the user has declared disposable."""
    return [SlotDatabase(record, it) for record in records if not record.is_disposable for it in record.databases]


def list_current_databases(records: Iterable[DataMount], service_id: ServiceId) -> list[SlotDatabase]:
    """Return the databases that a slot must keep: the most recently served ones of each kind, unless they were given up.

    `records` are the slot's records. They may include records of removed services, whose databases rank below the
    databases of `service_id`.
    """

    def rank(served: SlotDatabase) -> tuple[bool, float, int, bool]:
        is_own = served.database.service_id == service_id
        removed_at = 0.0 if is_own else served.record.last_used_at
        return is_own, removed_at, served.database.revision, not served.database.is_given_up

    served = list_served_databases(records)
    newest = {it.kind: rank(it) for it in sorted(served, key=rank)}
    return [it for it in served if rank(it) == newest[it.kind] and not it.database.is_given_up]
