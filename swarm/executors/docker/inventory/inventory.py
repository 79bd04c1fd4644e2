"""Keeps the ledger of an engine's data directories (`plan/volumes/ledger.py`), and removes the containers of tasks.

Every container that may have run is removed here, so this is the only place where an anonymous volume with data is
deleted. Its record is written before its container goes, so that a crash in between loses neither.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from operator import methodcaller
from posixpath import normpath
from typing import Any

import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.data_mounts import describe_data_mounts, has_scratch_volumes
from swarm.executors.docker.config import LABEL_NODE_ID, LABEL_TASK_ID, LABEL_TASK_NAME
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.inspection import CREATED_STATE, EXITED_STATES, NOT_RUNNING_STATES, is_running
from swarm.executors.docker.inventory.containers import list_used_directories, measure_last_run_s, parse_use_time
from swarm.executors.docker.inventory.databases import DatabaseObserver
from swarm.executors.docker.inventory.files import LedgerFiles
from swarm.executors.docker.inventory.scanner import DirectoryScan, DirectoryScanner, VolumeInfo
from swarm.executors.docker.listings import fetch_task_containers
from swarm.executors.docker.outdated_files import OutdatedFileFinder
from swarm.executors.docker.removal import (
    remove_container,
    remove_container_only,
    remove_unused_volume,
    treat_refusals_as_temporary,
)
from swarm.executors.docker.task_volumes import list_anonymous_volumes, may_have_volumes, parse_inherited_volumes
from swarm.model.ids import NEVER, NodeId, TaskId
from swarm.model.image import get_repository
from swarm.model.specs import ContainerSpec
from swarm.model.specs.services import get_image
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.networks.stacks import find_stack
from swarm.plan.volumes.departed import describe_missing_database, find_expected_database, lacks_database
from swarm.plan.volumes.ledger import FAILED_START_MAX_S, DataLedger, LedgerEntry
from swarm.ports import threads
from swarm.ports.clock import Clock, SystemClock

log = logging.getLogger("swarm.docker")

RESCAN_DELAY_MAX_S = 5.0
"""The longest time for which the scan of an empty directory or a database is reused. Such a scan ends early."""
FULL_RESCAN_DELAY_MAX_S = 60.0
"""The longest time for which any other scan is reused."""
RENEWAL_CHECK_TIMEOUT_S = 2.0
"""Seconds for which the search for unchanged volumes may delay a task. Volumes that are not checked by then are kept."""


class DockerInventory:
    """The data directories of one node's containers. Implements `DataInventory`."""

    def __init__(self, engine: Engine, node_id: NodeId, state: str, cluster_id: str) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self.clock: Clock = SystemClock()
        self._engine = engine
        self._node_id = node_id
        self._scanner = DirectoryScanner(is_local=engine.address.startswith("unix://"))
        self._files = LedgerFiles(state, cluster_id)
        self._files_lock = trio.Lock()
        self._ledger = DataLedger()
        self._ledger.entries = {entry.mount.id: entry for entry in self._files.load()}
        self._ledger.end_comparison(list(self._ledger.entries))  # a restart may have interrupted one
        self.databases = DatabaseObserver(self._ledger, self.clock)
        self.outdated_files = OutdatedFileFinder(engine, node_id)
        self._should_adopt = bool(cluster_id)
        self._scan_deadlines: dict[str, float] = {}
        """The time of each record's next scan, on Trio's clock. A record without an entry is due."""
        self._fingerprints: dict[str, str] = {}
        """The fingerprints of the new volumes whose containers have not started yet."""
        self._new_unproven: set[str] = set()
        """The names of the replacement volumes that are not in the ledger yet. See `LedgerEntry.is_unproven`."""
        self._touched: set[str] = set()
        """The IDs of the records whose volumes have changed since creation. They are not fingerprinted again."""
        self._repositories: dict[str, str] = {}
        """The repository of the image that was last seen running on each record's directory."""

    async def find_slot_volumes(
        self, workload: Workload, service_containers: Collection[Mapping[str, Any]]
    ) -> dict[str, str]:
        """Return the anonymous volumes that the task's slot has on this node, by mount point."""
        if has_scratch_volumes(workload):
            return {}
        await self._adopt_volumes()
        await self._observe_history(workload, service_containers)
        spec, found = workload.spec, {}
        for entry in self._ledger.list_slot_volumes(workload.service_id, spec.name, find_stack(spec), workload.slot):
            volume = await self._engine.find("volume", entry.volume)
            is_recreated = entry.mount.service_id != workload.service_id
            if volume is not None and not (is_recreated and await self._is_untouched(entry, volume)):
                found[entry.mount.target] = entry.volume
        return found

    async def check_disks(self, workload: Workload) -> None:
        """Raise `TemporaryError` if a bind mount's database is missing, so that the task would start on an empty directory.

        This detects a disk that is not mounted, and a new host with the name of the former host that had the database.
        """
        for seen in describe_data_mounts(workload, {}):
            await self._check_rejoined_host(workload, seen.mount)
            entry = self._ledger.entries.get(evolve(seen.mount, node_id=self._node_id).id)
            if entry is not None and await self._scanner.is_on_unmounted_disk(entry.mount, entry.disk):
                raise TemporaryError(
                    f"the database in {entry.mount.source} is on a disk that is not mounted at {entry.disk}; mount it, "
                    "or, if the disk is gone for good, remove that mount point"
                )

    async def _check_rejoined_host(self, workload: Workload, mount: DataMount) -> None:
        record = find_expected_database(workload.data_check, mount, workload.hostname, is_update=workload.is_update)
        if record is None:
            return
        scan = await self._scanner.scan_bind(evolve(record, source=record.device or record.source), "")
        scan = scan or DirectoryScan(DirectoryContent.EMPTY)
        if lacks_database(record, scan.content, has_sqlite_file=scan.has_sqlite_file):
            raise TemporaryError(describe_missing_database(record, workload.spec.name))

    async def fingerprint_new_volumes(self, container: Mapping[str, Any], workload: Workload) -> None:
        """Remember the image's files in the volumes of a container that has never started."""
        if (
            has_scratch_volumes(workload)
            or not container.get("Mounts")
            or container["State"]["Status"] != CREATED_STATE
        ):
            return
        inherited = parse_inherited_volumes(container["Config"]["Labels"])
        for name in list_anonymous_volumes(container).values():
            if name not in inherited and name not in self._fingerprints and not self._ledger.list_for_volume(name):
                self.record_fingerprint(name, await self.compute_fingerprint(name))

    async def compute_fingerprint(self, volume: str) -> str:
        """Return a hash that changes with a volume's files, or an empty string if they cannot be read."""
        return await self._scanner.compute_fingerprint(await self._engine.find("volume", volume))

    def record_fingerprint(self, volume: str, fingerprint: str) -> None:
        """Store the fingerprint of a new volume on which no task has run. `observe` later copies it to the volume's
        record.
        """
        self._fingerprints[volume] = fingerprint

    def mark_unproven(self, volumes: Collection[str]) -> None:
        """Mark new volumes as replacements on which no task has started yet. See `LedgerEntry.is_unproven`."""
        self._new_unproven.update(volumes)

    def mark_proven(self, task_id: TaskId) -> None:
        """Record that a task has started successfully, so that its slot keeps what it writes."""
        if self._ledger.mark_proven(task_id):
            self.on_change()

    def has_record(self, volume: str) -> bool:
        """Return True if a task has used the volume. Only the inventory may delete such a volume."""
        return bool(self._ledger.list_for_volume(volume))

    def predict_renewals(self, image: str, image_id: str) -> list[LedgerEntry]:
        """Return the records of the volumes that an update to this image will probably renew.

        Such a volume was unchanged at its last scan, and its running task has another image from the same repository.
        """
        repository = get_repository(image)
        entries = [it for id, it in self._ledger.entries.items() if self._repositories.get(id) == repository]
        volumes = [it.volume for it in entries if it.running_tasks and it.mount.is_untouched]
        return self.list_renewal_candidates(volumes, image_id)

    def has_renewal_candidates(self, workload: Workload) -> bool:
        """Return True if the task's slot has a volume that a different image might renew. This does not call the engine."""
        records = self._ledger.list_slot_records(workload.spec.name, workload.slot)
        return bool(self.list_renewal_candidates([it.source for it in records if it.is_anonymous], None))

    def list_renewal_candidates(self, volumes: Collection[str], image_id: str | None) -> list[LedgerEntry]:
        """Return the records of those anonymous `volumes` that a task with this image might replace with new ones.
        `find_replaceable_volumes` makes the final decision.
        """
        # A second record means that someone has mounted the volume by its name.
        records = [found[0] for found in map(self._ledger.list_for_volume, volumes) if len(found) == 1]
        renewable = (it for it in records if it.may_be_renewed(image_id))
        return [it for it in renewable if it.is_unproven or it.mount.id not in self._touched]

    async def is_replaceable(self, name: str) -> bool:
        """Return True if a volume is known to be unchanged, or to have been used only by failed starts."""
        volume, entries = await self._engine.find("volume", name), self._ledger.list_for_volume(name)
        if not entries or volume is None:
            return False
        return entries[0].has_only_failed_starts or await self._is_untouched(entries[0], volume)

    async def find_replaceable_volumes(self, entries: Collection[LedgerEntry]) -> set[str]:
        """Return the names of the volumes that no task has changed, or that only failed starts have used. A volume
        that a running container mounts is left out, because that container may still write to it, even for days if it
        outlives a failed update.
        """
        found: set[str] = set()
        with trio.move_on_after(RENEWAL_CHECK_TIMEOUT_S):
            for entry in entries:
                list_users = methodcaller("containers", quiet=True, filters={"volume": entry.volume})
                if not await self._engine.call(list_users, is_read=True) and await self.is_replaceable(entry.volume):
                    found.add(entry.volume)
        return found

    async def discard_unstarted_container(self, container: Mapping[str, Any]) -> None:
        """Remove a container that has never run, with the volumes that were created for it. Raises `TemporaryError`."""
        labels = container["Config"]["Labels"]
        await remove_container_only(self._engine, container["Id"])
        self._ledger.end_tasks((), {labels[LABEL_TASK_ID]}, self.clock.now())
        for name in sorted({*list_anonymous_volumes(container).values()} - {*parse_inherited_volumes(labels)}):
            self._forget_new_volume(name)
            await remove_unused_volume(self._engine, name)

    async def report_outdated_files(self, container: dict[str, Any], workload: Workload, old_image: str) -> None:
        """Search a started task's volumes for files that its image has changed since `old_image`, and record the
        results.
        """
        spec = workload.spec.task.runtime
        assert isinstance(spec, ContainerSpec), "only a container has an image"
        # The engine never copies the image's files into these mounts, so users do not expect the files there.
        excluded = {normpath(it.target) for it in spec.mounts if it.subpath or "nocopy" in it.options}
        inherited = parse_inherited_volumes(container["Config"]["Labels"])
        ids = [evolve(seen.mount, node_id=self._node_id).id for seen in list_used_directories(container, workload)]
        records = {
            it.target: it
            for it in self._ledger.list_records(ids)
            if (it.kind is DataMountKind.NAMED or it.source in inherited) and not it.is_database
        }

        def report(target: str, path: str) -> None:
            log.warning("a volume of task %s hides the new image's version of %r", workload.name, path)
            self._ledger.end_comparison([records[target].id], path)
            self.on_change()

        if targets := sorted(records.keys() - excluded):
            self._ledger.begin_comparison([records[target].id for target in targets], workload.revision)
            self.on_change()
            await self.outdated_files.search(container, old_image, targets, report)
            self._ledger.end_comparison(ids)
            self.on_change()

    def observe(self, container: dict[str, Any], workload: Workload | None) -> None:
        """Record the directories of an inspected container. `workload` is None for a task that the node has forgotten."""
        for seen in list_used_directories(container, workload):
            mount = evolve(seen.mount, node_id=self._node_id)
            entry = evolve(seen, mount=mount)
            if fingerprint := self._fingerprints.get(seen.volume, ""):
                entry = evolve(entry, initial_fingerprint=fingerprint, initial_image=container["Image"])
                entry = evolve(entry, is_unproven=seen.volume in self._new_unproven)
            self._forget_new_volume(seen.volume)
            if workload is None:  # labels say less than the workload did
                entry = self._ledger.entries.get(mount.id, entry)
            elif is_running(container):
                self._repositories[mount.id] = get_repository(get_image(workload.spec))
            task_id = TaskId(container["Config"]["Labels"][LABEL_TASK_ID])
            if self._ledger.record_use(entry, task_id, parse_use_time(container), is_running=is_running(container)):
                self._scan_deadlines.pop(mount.id, None)
                self.on_change()
            if self._ledger.entries[mount.id].is_unproven and measure_last_run_s(container) > FAILED_START_MAX_S:
                self.mark_proven(task_id)

    async def remove_container(self, container: dict[str, Any], workload: Workload | None) -> None:
        """Kill and remove an inspected container, and those of its anonymous volumes that hold no data.

        Raises only `TemporaryError`.
        """
        self.observe(container, workload)
        labels = container["Config"]["Labels"]
        names = list(list_anonymous_volumes(container).values()) if container.get("Mounts") else []
        for name in names:
            self._forget_new_volume(name)
        if not any(map(self._ledger.list_for_volume, names)):
            await remove_container(self._engine, container["Id"], labels)
            return
        with treat_refusals_as_temporary():
            volumes = {name: volume for name in names if (volume := await self._engine.find("volume", name))}
            await self._save(volumes)
            await remove_container_only(self._engine, container["Id"])
            self._ledger.end_tasks((), {labels[LABEL_TASK_ID]}, self.clock.now())
            for name, volume in volumes.items():
                if entries := self._ledger.list_for_volume(name):
                    await self._scan_volume(entries[0], volume)
                else:
                    await remove_unused_volume(self._engine, name)
            await self._save(volumes)
        self.on_change()

    async def refresh(self) -> tuple[DataMount, ...]:
        """See `DataInventory`."""
        await self._adopt_volumes()
        if not self._ledger.entries:
            return ()
        await self._end_vanished_tasks()
        volumes = await self._list_volumes()
        for id in list(self._ledger.entries):
            entry = self._ledger.entries.get(id)
            is_due = trio.current_time() >= self._scan_deadlines.get(id, 0.0)
            if entry is not None and (is_due or (entry.volume and entry.volume not in volumes)):
                self._scan_deadlines[id] = trio.current_time() + self._compute_rescan_delay_s(entry.mount)
                await self._scan(entry, volumes.get(entry.volume))
        self._scan_deadlines = {id: at for id, at in self._scan_deadlines.items() if id in self._ledger.entries}
        self._touched.intersection_update(self._ledger.entries)
        self._repositories = {id: name for id, name in self._repositories.items() if id in self._ledger.entries}
        await self.databases.refresh()
        report = self._ledger.build_report()
        await self._save(volumes)
        return report

    async def age_volumes(self, orphans: Collection[str], elapsed_s: float) -> None:
        """See `DataInventory`. A volume is searched completely before it begins to age."""
        volumes, aging = await self._list_volumes(), list[LedgerEntry]()
        for entry in filter(None, map(self._ledger.entries.get, orphans)):
            if entry.tasks:
                continue
            if entry.orphaned_s or not await self._scanner.may_hold_database(volumes.get(entry.volume)):
                aging.append(entry)
        # A task may have used a volume since it was searched.
        ids = {entry.mount.id for entry in aging if self._ledger.entries.get(entry.mount.id) == entry}
        self._ledger.age_volumes(ids, elapsed_s, self.clock.now())
        await self._save(volumes)

    async def delete_volume(self, name: str) -> None:
        """See `DataInventory`. The containers of finished tasks that still refer to the volume are removed too."""
        if not all(entry.mount.is_anonymous for entry in self._ledger.list_for_volume(name)):
            raise ExecutorError("a service has mounted it by its name")
        if not self._ledger.list_for_volume(name):
            raise ExecutorError("the node no longer has it")
        listed = await self._engine.call(methodcaller("containers", all=True, filters={"volume": name}), is_read=True)
        for each in listed:
            if each["State"] not in EXITED_STATES or LABEL_TASK_ID not in (each["Labels"] or {}):
                raise ExecutorError(f"container {(each['Names'] or [each['Id']])[0].lstrip('/')} uses it")
        for each in listed:
            if (container := await self._engine.find("container", each["Id"])) is not None:
                await self.remove_container(container, None)
        if not await remove_unused_volume(self._engine, name):
            raise ExecutorError("a new container uses it")
        self._ledger.forget(self._ledger.list_for_volume(name))
        await self._save({})

    async def remove_finished_tasks(self, task_ids: Collection[TaskId]) -> None:
        """See `DataInventory`."""
        for listed in await fetch_task_containers(self._engine, f"{LABEL_NODE_ID}={self._node_id}"):
            if (
                listed["Labels"][LABEL_TASK_ID] in task_ids
                and listed["State"] in NOT_RUNNING_STATES
                and (container := await self._engine.find("container", listed["Id"])) is not None
            ):
                await self.remove_container(container, None)

    def _forget_new_volume(self, name: str) -> None:
        self._fingerprints.pop(name, None)
        self._new_unproven.discard(name)

    def _compute_rescan_delay_s(self, mount: DataMount) -> float:
        """Return a delay that grows with the time since a start or stop, because a database initializes itself early."""
        is_quick = mount.is_database or not mount.has_data
        return min(
            (self.clock.now() - mount.last_used_at) / 4, RESCAN_DELAY_MAX_S if is_quick else FULL_RESCAN_DELAY_MAX_S
        )

    async def _scan(self, entry: LedgerEntry, volume: VolumeInfo | None) -> None:
        if not entry.volume and (scan := await self._scanner.scan_bind(entry.mount, entry.disk)):
            self._ledger.record_scan(
                entry.mount.id,
                scan.content,
                is_shared=scan.is_shared,
                disk=scan.disk,
                has_sqlite_file=scan.has_sqlite_file,
            )
        # The listing may predate the volume.
        elif entry.volume and (volume := volume or await self._engine.find("volume", entry.volume)):
            await self._scan_volume(entry, volume)
        else:
            self._ledger.forget([entry])

    async def _scan_volume(self, entry: LedgerEntry, volume: VolumeInfo) -> None:
        """Record a volume's content, and delete the volume if the ledger allows it."""
        id, scan = entry.mount.id, await self._scanner.scan_volume(entry.mount, volume)
        is_untouched = await self._is_untouched(entry, volume)
        # A SQLite file that the image has put there, and that nobody has changed, is no data of the slot's.
        has_sqlite_file = scan.has_sqlite_file and not is_untouched
        is_current = self._ledger.entries.get(id) == entry  # otherwise a task may have written since the scan
        self._ledger.record_scan(
            id,
            scan.content,
            is_shared=scan.is_shared,
            device=scan.device,
            has_sqlite_file=has_sqlite_file,
            is_untouched=is_untouched,
        )
        content = DirectoryContent.EMPTY if is_untouched and not entry.tasks else scan.content
        if is_current and self._ledger.may_delete(id, content):
            deleted = self._ledger.list_for_volume(entry.volume)
            if await remove_unused_volume(self._engine, entry.volume):
                self._ledger.forget(deleted)
                if content is not DirectoryContent.EMPTY:
                    log.info("deleted the unused anonymous volume %s of %s", entry.volume, entry.mount.service_name)

    async def _is_untouched(self, entry: LedgerEntry, volume: VolumeInfo) -> bool:
        """Return True if a volume has only the files that its image put there. Keeping it would hide a newer image's."""
        if not entry.initial_fingerprint or entry.mount.id in self._touched:
            return False
        fingerprint = await self._scanner.compute_fingerprint(volume)
        if fingerprint not in ("", entry.initial_fingerprint):
            self._touched.add(entry.mount.id)
        return fingerprint == entry.initial_fingerprint

    async def _observe_history(self, workload: Workload, service_containers: Collection[Mapping[str, Any]]) -> None:
        """Record the slot's exited containers that the ledger lacks, such as those from before an upgrade."""
        known = {task for entry in self._ledger.entries.values() for task in entry.tasks}
        for listed in filter(may_have_volumes, service_containers):
            labels = listed["Labels"]
            if (
                listed["State"] in EXITED_STATES
                and labels[LABEL_TASK_ID] not in known
                and labels.get(LABEL_NODE_ID) == self._node_id
                and labels.get(LABEL_TASK_NAME, "").startswith(workload.name.removesuffix(workload.task_id))
                and (container := await self._engine.find("container", listed["Id"])) is not None
            ):
                self.observe(container, None)

    async def _end_vanished_tasks(self) -> None:
        """Record the exits and removals that no controller has seen, such as those during a reboot."""
        entries = list(self._ledger.entries.values())  # read first: the listing says nothing about later tasks
        if known := {task for entry in entries for task in entry.tasks}:
            listed = await fetch_task_containers(self._engine, f"{LABEL_NODE_ID}={self._node_id}")
            states = {container["Labels"][LABEL_TASK_ID]: container["State"] for container in listed}
            running = {task for entry in entries for task in entry.running_tasks}
            stopped = {task for task in running if states.get(task) in NOT_RUNNING_STATES}
            self._ledger.end_tasks(stopped, known - states.keys(), self.clock.now())

    async def _adopt_volumes(self) -> None:
        """Take over, once, the anonymous volumes of the node that this host was before it rejoined or was restored."""
        if not self._should_adopt:
            return
        directories = self._get_directories(await self._list_volumes())
        for noted in await threads.run_sync(self._files.adopt, directories):
            mount = evolve(noted, node_id=self._node_id, is_in_use=False, released_at=NEVER)
            self._ledger.entries.setdefault(mount.id, LedgerEntry(mount, mount.source))
        self._should_adopt = False

    async def _list_volumes(self) -> dict[str, VolumeInfo]:
        listing = await self._engine.call(methodcaller("volumes"), is_read=True)
        return {volume["Name"]: volume for volume in listing["Volumes"] or ()}

    def _get_directories(self, volumes: Mapping[str, VolumeInfo]) -> dict[str, str]:
        return {name: path for name, volume in volumes.items() if (path := self._scanner.get_plain_directory(volume))}

    async def _save(self, volumes: Mapping[str, VolumeInfo]) -> None:
        async with self._files_lock:
            entries = tuple(self._ledger.entries.values())
            await threads.run_sync(self._files.save, entries, self._get_directories(volumes))
