"""Keeps a node's own records of the data directories that its tasks have mounted. Pure.

The rules for an anonymous volume:

- It belongs to one mount point of one slot, identified by the service's name and stack. That slot's next task gets it,
  even if the service was created again in between.
- If it holds only an image's unchanged files, a task with a different image gets a new volume instead.
- That new volume is *unproven* until a task is ready on it, or has run there for long. A different image replaces an
  unproven volume even if it has changed, so that a failed start does not leave its files to the next version.
- Without a container, it is deleted only if it is empty, has only such files, is a declared cache, or has expired.
- It ages only while the leader confirms that its service is gone. Dates do not count, because a clock can jump, and
  nobody can export the data of a node that is off.
- Its record is never evicted, because nothing else says whose data it is.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from hashlib import sha256

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import RETENTION_DAYS, DataMount
from swarm.plan.nodes.served_databases import DatabaseUse, TaskData, update_databases

MOUNTS_PER_NODE_MAX = 2000
"""The number of records that a node reports. Only those of anonymous or mounted directories are kept beyond it."""
RETENTION_S = RETENTION_DAYS * 86_400.0
EXPIRY_DRIFT_MAX_S = 3600.0
"""The error that a record's `expires_at` may have. Each correction is a write to the store."""
EMPTY_FINGERPRINT = sha256().hexdigest()
"""The fingerprint of an empty directory."""
OUTDATED_FILE_LENGTH_MAX = 200
FAILED_START_MAX_S = 600.0
"""The longest run that counts as a failed start. A task that is never ready may still work, as on another port."""


@frozen
class LedgerEntry:
    """A record, with the details that only its node needs."""

    mount: DataMount
    volume: str = ""
    """The engine's name of the volume, which differs from the source for a network share. Empty for a bind mount."""
    tasks: tuple[TaskId, ...] = ()
    """The tasks whose containers refer to the directory."""
    running_tasks: tuple[TaskId, ...] = ()
    initial_fingerprint: str = ""
    """The fingerprint of an anonymous volume when it held only the image's files, or empty if it is unknown."""
    orphaned_s: float = 0.0
    """The time for which an anonymous volume is known to have had neither a container nor a service."""
    disk: str = ""
    """For a bind mount, the host's mount point of the file system on which a database was last seen."""
    initial_image: str = ""
    """The ID of the image whose files `initial_fingerprint` describes, or empty if it is unknown."""
    is_unproven: bool = False
    """Whether this volume replaced one with an older image's files, and no task has yet started successfully on it."""

    @property
    def has_only_failed_starts(self) -> bool:
        """Whether this is a replacement volume on which every task so far has failed to start, and none is running."""
        return self.is_unproven and not self.running_tasks

    def may_be_renewed(self, image_id: str | None) -> bool:
        """Return True if a task with this image may replace the volume, provided that it is unchanged or unproven.

        A volume that started empty is kept, because it hides no older files. A database is kept even if nothing has
        written to it. An `image_id` of None stands for any image other than the one that filled the volume.
        """
        mount = self.mount
        has_image_files = self.initial_fingerprint not in ("", EMPTY_FINGERPRINT)
        return has_image_files and self.initial_image != image_id and not (mount.is_database or mount.databases)


class DataLedger:
    """The records of one node."""

    def __init__(self) -> None:
        self.entries: dict[str, LedgerEntry] = {}
        """The entries by `DataMount.id`."""

    def record_use(self, seen: LedgerEntry, task_id: TaskId, at: Instant, *, is_running: bool) -> bool:
        """Record that a task has used a directory since or until `at`. Return True if that changes the ledger.

        Tasks may be recorded repeatedly and in any order: an old task never overwrites what a later one has recorded.
        """
        stored = self.entries.get(seen.mount.id)
        entry = stored or seen
        old = entry.mount
        running = {*entry.running_tasks, task_id} if is_running else set(entry.running_tasks) - {task_id}
        is_latest = task_id not in entry.running_tasks if is_running else not running and at > old.last_used_at
        mount = old
        if is_latest:
            mount = evolve(
                seen.mount,
                content=old.content,
                is_shared=old.is_shared,
                device=old.device,
                databases=old.databases,
                has_sqlite_file=old.has_sqlite_file,
                is_untouched=old.is_untouched,
                outdated_file=old.outdated_file,
                outdated_revision=old.outdated_revision,
                is_comparing=old.is_comparing,
                last_used_at=at,
            )
        self.entries[mount.id] = entry = evolve(
            entry,
            mount=evolve(mount, is_in_use=bool(running), released_at=NEVER),
            orphaned_s=0.0,
            volume=seen.volume if is_latest else entry.volume,
            tasks=tuple(sorted({*entry.tasks, task_id})),
            running_tasks=tuple(sorted(running)),
        )
        return entry != stored

    def end_tasks(self, stopped: Collection[TaskId], removed: Collection[TaskId], now: Instant) -> None:
        """Record that the containers of these tasks have stopped, or have been removed."""
        for id, entry in self.entries.items():
            tasks = tuple([task for task in entry.tasks if task not in removed])
            running = tuple([task for task in entry.running_tasks if task in tasks and task not in stopped])
            if (tasks, running) == (entry.tasks, entry.running_tasks):
                continue
            mount = entry.mount
            if mount.is_in_use and now - mount.last_used_at > FAILED_START_MAX_S:
                entry = evolve(entry, is_unproven=False)
            if mount.is_in_use and not running:
                mount = evolve(mount, is_in_use=False, last_used_at=now)
            self.entries[id] = evolve(entry, mount=mount, tasks=tasks, running_tasks=running)

    def mark_proven(self, task_id: TaskId) -> bool:
        """Clear `is_unproven` on the volumes of a task that has started successfully. Return True if any has changed."""
        entries = [it for it in self.entries.values() if it.is_unproven and task_id in it.tasks]
        self.entries.update((it.mount.id, evolve(it, is_unproven=False)) for it in entries)
        return bool(entries)

    def record_scan(
        self,
        id: str,
        content: DirectoryContent,
        *,
        is_shared: bool = False,
        device: str = "",
        disk: str = "",
        has_sqlite_file: bool = False,
        is_untouched: bool = False,
    ) -> None:
        """Record what is in a directory. A failed scan does not erase the knowledge that there is data."""
        if (entry := self.entries.get(id)) is None:
            return
        if content is DirectoryContent.UNKNOWN and entry.mount.has_data:
            content, is_shared = entry.mount.content, is_shared or entry.mount.is_shared
            has_sqlite_file = entry.mount.has_sqlite_file
        # A scan may not go deep enough to find a served database. So the database has vanished only if the directory is
        # empty, or if an earlier scan recognized it. Redis is exempt from the second case, because a scan no longer
        # recognizes its file once there is another file beside it, such as a copy.
        was_recognized = entry.mount.is_database and entry.mount.content is not DirectoryContent.REDIS
        has_vanished = content is DirectoryContent.EMPTY or (was_recognized and not content.is_database)
        databases = () if has_vanished else entry.mount.databases
        mount = evolve(
            entry.mount,
            content=content,
            is_shared=is_shared,
            device=device,
            databases=databases,
            has_sqlite_file=has_sqlite_file,
            is_untouched=is_untouched,
        )
        is_valuable = mount.is_database or mount.holds_sqlite
        self.entries[id] = evolve(entry, mount=mount, disk=(disk or entry.disk) if is_valuable else "")

    def record_databases(self, service_name: str, slot: Slot, task: TaskData, use: DatabaseUse) -> None:
        """Record the databases that a task uses. It must have passed its check."""
        for record in self.list_slot_records(service_name, slot):
            if (databases := update_databases(task, record, use)) != record.databases:
                self.entries[record.id] = evolve(self.entries[record.id], mount=evolve(record, databases=databases))

    def begin_comparison(self, ids: Iterable[str], revision: RevisionNumber) -> None:
        """Record that the node is searching these volumes for files that a revision's image has changed."""
        for record in self.list_records(ids):
            mount = evolve(record, outdated_file="", outdated_revision=revision, is_comparing=True)
            self.entries[record.id] = evolve(self.entries[record.id], mount=mount)

    def end_comparison(self, ids: Iterable[str], outdated_file: str = "") -> None:
        """Record the result of a comparison. Volumes that are not being compared are skipped."""
        text = outdated_file.encode(errors="replace").decode()[:OUTDATED_FILE_LENGTH_MAX]
        for record in (it for it in self.list_records(ids) if it.is_comparing):
            mount = evolve(record, outdated_file=text, is_comparing=False)
            self.entries[record.id] = evolve(self.entries[record.id], mount=mount)

    def list_slot_records(self, service_name: str, slot: Slot) -> list[DataMount]:
        """Return the records of a slot, including those of removed services of that name."""
        mounts, name = (entry.mount for entry in self.entries.values()), service_name.casefold()
        return [mount for mount in mounts if mount.slot == slot and mount.service_name.casefold() == name]

    def list_records(self, ids: Iterable[str]) -> list[DataMount]:
        return [self.entries[id].mount for id in ids if id in self.entries]

    def list_running_tasks(self) -> set[TaskId]:
        return {task for entry in self.entries.values() for task in entry.running_tasks}

    def list_slot_volumes(self, service_id: ServiceId, name: str, stack: str, slot: Slot) -> list[LedgerEntry]:
        """Return the anonymous volumes that a slot's next task gets: for each mount point, the one used last."""
        owner = name.casefold(), stack.casefold()

        def is_owned(mount: DataMount) -> bool:
            is_successor = (mount.service_name.casefold(), mount.stack.casefold()) == owner and not mount.is_cache
            return mount.is_anonymous and mount.slot == slot and (mount.service_id == service_id or is_successor)

        owned = [entry for entry in self.entries.values() if is_owned(entry.mount)]
        return list({entry.mount.target: entry for entry in sorted(owned, key=lambda it: it.mount.recency)}.values())

    def list_for_volume(self, volume: str) -> list[LedgerEntry]:
        return [entry for entry in self.entries.values() if entry.volume == volume]

    def age_volumes(self, orphans: Collection[str], elapsed_s: float, now: Instant) -> None:
        """Bring the records with these IDs closer to their expiry, and cancel the expiry of all others."""
        for id, entry in self.entries.items():
            orphaned_s, released_at = 0.0, NEVER
            if id in orphans and entry.mount.can_expire and not entry.tasks:
                orphaned_s, released_at = entry.orphaned_s + elapsed_s, entry.mount.released_at
                if not released_at or abs(now - orphaned_s - released_at) > EXPIRY_DRIFT_MAX_S:
                    released_at = max(NEVER, Instant(now - orphaned_s))
            self.entries[id] = evolve(entry, mount=evolve(entry.mount, released_at=released_at), orphaned_s=orphaned_s)

    def may_delete(self, id: str, content: DirectoryContent) -> bool:
        """Return True if the node may delete a directory unasked. `content` must come from a scan just now."""
        entry = self.entries.get(id)
        if entry is None or entry.tasks or not entry.mount.is_anonymous:
            return False
        mount = evolve(entry.mount, content=content)
        is_expired = mount.can_expire and entry.orphaned_s >= RETENTION_S
        # A second record means that someone has mounted the volume by its name.
        is_unwanted = not mount.has_data or mount.is_cache or is_expired
        return is_unwanted and len(self.list_for_volume(entry.volume)) == 1

    def forget(self, entries: Iterable[LedgerEntry]) -> None:
        """Drop the records of directories that are gone, except those that a task has used since they were read."""
        for entry in entries:
            if self.entries.get(entry.mount.id) == entry:
                del self.entries[entry.mount.id]

    def build_report(self) -> tuple[DataMount, ...]:
        """Evict the least important records beyond the limit, and return the records to report, sorted by ID."""
        ranked = sorted(self.entries, key=lambda id: _rank_importance(self.entries[id].mount), reverse=True)
        excess = [self.entries[id] for id in ranked[MOUNTS_PER_NODE_MAX:]]
        self.forget(entry for entry in excess if not entry.mount.is_anonymous and not entry.running_tasks)
        return tuple([self.entries[id].mount for id in sorted(ranked[:MOUNTS_PER_NODE_MAX])])


def _rank_importance(mount: DataMount) -> tuple[bool, bool, bool, Instant]:
    return mount.is_essential, mount.is_in_use, mount.is_anonymous, mount.last_used_at
