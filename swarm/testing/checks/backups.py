"""Checks the backups and restores of volumes against the content of the simulated targets and disks.

    1. Every entry of the catalog is a complete snapshot.
    2. A backup has every write that was acknowledged before it was requested, and its volumes are from one instant.
    3. A repository has at most one running operation, and never loses its last complete snapshot.
    4. A restore replaces data only if an operator has confirmed it, and is done only when the data has been replaced.
    5. No credential is in a log line, in an error, or in the text form of a message or a stored object.
    6. A cluster that is alone with intact storage reports no other writer, no damage and no vanished backup.

A swap is announced to `VolumeRules` as a permitted loss. That checker then verifies that tasks start on exactly the
backup's writes, and that the replaced writes stay on some disk.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.events import Event
from swarm.testing.checks.checkers import Checkers
from swarm.testing.checks.volumes import DataLossCause, VolumeRules, WriteBranch, list_mounted_volumes
from swarm.testing.doubles.restic import BackupStorage, ResticCall, StoredSnapshot
from swarm.testing.sim.volume_directories import decode_writes
from swarm.testing.sim.volume_disk import SimDirectory, VolumeDisk, Writes
from swarm.wire.messages.volume_restores import ConfirmRestore, RestoreFencedVolume, RestoreVolume


@frozen
class _BranchState:
    """The state of a volume that has a single write branch: the branch, and its writes at a store version."""

    branch: WriteBranch
    writes: Writes
    version: int


AcknowledgedWrites: TypeAlias = Mapping[str, _BranchState]
"""The acknowledged writes at one instant, by volume name. Volumes whose current data is ambiguous are left out."""


class BackupRules:
    """The checker for backups, which registers itself with `Checkers`. `secrets` are the targets' credentials and passwords."""

    def __init__(
        self, checkers: Checkers, storage: BackupStorage, volumes: VolumeRules, secrets: Collection[str]
    ) -> None:
        self._checkers = checkers
        self._storage = storage
        self._volumes = volumes
        self._secrets = {*secrets}
        self._snapshots: dict[str, StoredSnapshot] = {}
        """Every snapshot that was ever saved, by ID."""
        self._filled: dict[tuple[str, str], None] = {}
        """The URL and path of each repository that has had a complete snapshot."""
        self._acknowledged: dict[str, AcknowledgedWrites] = {}
        """The writes that each backup of volumes must have, by operation ID."""
        self._confirmed: set[str] = set()
        """The IDs of confirmed restores, and the names of volumes for which a restore was confirmed in advance."""
        self._replaced: dict[str, list[tuple[VolumeDisk, str, SimDirectory]]] = {}
        """The directories that each restore must replace, each with its disk and volume, by operation ID."""
        storage.on_snapshot.append(self._record_snapshot)
        checkers.on_event.append(self._handle_event)
        checkers.on_message.append(self._handle_message)

    # --- backups ---------------------------------------------------------------------------------------------------
    def list_acknowledged_writes(self) -> AcknowledgedWrites:
        """Return the writes that a backup must have if it is requested now."""
        version = self._checkers.store.version
        return {
            name: _BranchState(branch, branch.writes, version)
            for name in self._volumes.histories
            if (branch := self._find_only_branch(name)) is not None
        }

    def require_writes(self, operation_id: str, acknowledged: AcknowledgedWrites) -> None:
        """Record the writes that a backup must contain. This may be called repeatedly, because a request can join an
        operation that was queued earlier.
        """
        self._acknowledged[operation_id] = {**acknowledged, **self._keep_later(operation_id, acknowledged)}

    def _keep_later(self, operation_id: str, acknowledged: AcknowledgedWrites) -> AcknowledgedWrites:
        known = self._acknowledged.get(operation_id, {})
        return {
            name: it for name, it in known.items() if name in acknowledged and it.writes > acknowledged[name].writes
        }

    def _find_only_branch(self, name: str) -> WriteBranch | None:
        """Return the volume's branch, or None if it has several, or if a loss of data is pending."""
        history = self._volumes.get_history(name)
        is_ambiguous = history.permits or history.restore is not None or history.may_conflict
        return history.branches[0] if len(history.branches) == 1 and not is_ambiguous else None

    def _record_snapshot(self, call: ResticCall, snapshot: StoredSnapshot) -> None:
        self._snapshots[snapshot.header.id] = snapshot
        if snapshot.is_complete:
            self._filled[call.url, call.path] = None

    def _check_catalog_entry(self, backup: Backup) -> None:
        snapshot = self._snapshots.get(backup.snapshot)
        if snapshot is None or not snapshot.is_complete:
            self._checkers.fail(f"the catalog lists {backup.id}, which is not a complete snapshot")

    def _check_backup_content(self, operation: BackupOperation) -> None:
        snapshot, acknowledged = self._snapshots.get(operation.snapshot), self._acknowledged.get(operation.id, {})
        saved = {
            name: decode_writes(content)
            for name, content in ({} if snapshot is None else snapshot.directories).items()
            if (state := acknowledged.get(name)) is not None
            and self._find_only_branch(name) is state.branch
            and self._volumes.get_history(name).switched_index < state.version
        }
        # Writes are numbered across volumes, so a snapshot of one instant has all writes up to its last one.
        last_write = max((max(writes, default=0) for writes in saved.values()), default=0)
        for name, writes in saved.items():
            state = acknowledged[name]
            if missing := state.writes - writes:
                self._checkers.fail(
                    f"backup {operation.snapshot} lacks {len(missing)} writes to volume {name} that were acknowledged "
                    "before it was requested"
                )
            elif writes != {write for write in state.branch.writes if write <= last_write}:
                self._checkers.fail(
                    f"backup {operation.snapshot} does not have volume {name} at the instant of the others"
                )
            self._checkers.probe("backup content verified")

    def find_catalog_problem(self) -> str:
        """Describe a backup that the catalog lists but the target lacks, or a repository that has lost all its backups.
        Return an empty string if there is none.
        """
        backups = self._checkers.store.backups
        for repository in backups.list_repositories():
            target = backups.get_target(repository.target)
            stored = None if target is None else self._storage.find_repository(target.connection.url, repository.path)
            for backup in () if target is None or repository.needs_sync else backups.list_backups(repository.id):
                if stored is None or backup.snapshot not in stored.snapshots:
                    return f"the catalog lists {backup.id}, which is no longer in the target"
        for url, path in self._filled:
            stored = self._storage.get_target(url).repositories[path]
            if path != "images" and not any(snapshot.is_complete for snapshot in stored.snapshots.values()):
                return f"all backups in {url}/{path} were forgotten"
        return ""

    # --- restores --------------------------------------------------------------------------------------------------
    def _start_swap(self, operation: BackupOperation) -> None:
        repository = self._checkers.store.backups.get_repository(operation.repository)
        assert repository is not None, "a repository is kept while it has operations"
        directories, disk = self._snapshots[operation.snapshot].directories, self._volumes.disk_of(operation.node_id)
        sources = operation.member_volumes or repository.volumes
        names = {name: source for source, name in zip(sources, operation.destinations, strict=True) if name}
        peers = self._list_other_members(names)
        replaces_data = bool(peers) or any(name in repository.volumes for name in names)
        volumes = filter(None, map(self._checkers.store.volumes.get_by_name, names))
        is_recovery = any(it.recovery is not None and it.recovery.operation == operation.id for it in volumes)
        if replaces_data and not is_recovery and self._confirmed.isdisjoint([operation.id, *names, *peers]):
            self._checkers.fail(f"a restore replaces {', '.join(names)} without an operator's confirmation")
        with self._volumes.announce_loss(DataLossCause.RESTORE, [(name, SimDirectory()) for name in peers]):
            pass  # the swap is already committed
        chosen = [(name, SimDirectory(decode_writes(directories[source]))) for name, source in names.items()]
        with self._volumes.announce_loss(DataLossCause.RESTORE, chosen, disk):
            self._replaced[operation.id] = [
                (disk, name, tree)
                for name, restored in chosen
                if disk is not None and (tree := disk.find_mounted(name)) is not None and tree.writes - restored.writes
                if not self._has_swapped(operation, tree)
            ]

    def _list_other_members(self, names: Collection[str]) -> list[str]:
        """Return the other volumes of the members to which one of these volumes belongs."""
        store = self._checkers.store
        for service in store.services():
            slots = sorted({1, *store.slots_of_service(service.id)}) if service.spec.members is not None else []
            mounted = [name for slot in slots for name in list_mounted_volumes(service.spec, slot)]
            if not set(mounted).isdisjoint(names):
                return [name for name in mounted if name not in names]
        return []

    def _has_swapped(self, operation: BackupOperation, tree: SimDirectory) -> bool:
        """Return whether a restored cluster is repeating a swap that the node has already made."""
        return operation.id in self._replaced and all(tree is not old for _, _, old in self._replaced[operation.id])

    def _check_swap_is_complete(self, operation: BackupOperation) -> None:
        self._checkers.probe("volume restored")
        for disk, name, tree in self._replaced.get(operation.id, ()):
            if disk.find_mounted(name) is tree:
                self._checkers.fail(
                    f"the restore of volume {name} is done, but {disk.host} still has the old data in place"
                )

    # --- the store -------------------------------------------------------------------------------------------------
    def _handle_message(self, message: object) -> None:
        if isinstance(message, ConfirmRestore):
            self._confirmed.add(message.operation_id)
        elif isinstance(message, RestoreFencedVolume) or (isinstance(message, RestoreVolume) and message.is_confirmed):
            self._confirmed.add(message.name)
        if "backup" in type(message).__module__:
            self._check_text(repr(message), f"the message {type(message).__name__}")

    def _handle_event(self, event: Event) -> None:
        before, after = event.before, event.after
        if isinstance(after, BackupRepository) and (target := self._checkers.store.backups.get_target(after.target)):
            self._secrets.add(target.grant_access(after.path).password)
        if isinstance(after, Backup | BackupOperation | BackupRepository | BackupTarget):
            self._check_text(repr(after), f"the stored {event.kind.value}")
        self._check_for_false_alarm(after)
        if isinstance(after, Backup):
            self._check_catalog_entry(after)
        elif isinstance(after, BackupOperation) and (
            not isinstance(before, BackupOperation) or before.phase is not after.phase
        ):
            self._handle_phase(after)

    def _check_for_false_alarm(self, stored: object) -> None:
        if isinstance(stored, BackupTarget) and stored.other_writer is not None:
            self._checkers.fail(f"the cluster takes its own backup {stored.other_writer.backup} for another writer's")
        elif isinstance(stored, BackupRepository) and (stored.vanished is not None or stored.needs_repair):
            self._checkers.fail(f"the cluster reports a loss in {stored.id}, which nothing else has changed")

    def _handle_phase(self, operation: BackupOperation) -> None:
        """Check an operation that has entered a new phase."""
        kind, phase = operation.kind, operation.phase
        if phase is OperationPhase.QUEUED and kind is OperationKind.BACK_UP_VOLUMES:
            self.require_writes(operation.id, self.list_acknowledged_writes())
        elif phase is OperationPhase.RUNNING:
            operations = self._checkers.store.backups.list_operations(operation.repository)
            if sum(other.phase is OperationPhase.RUNNING for other in operations) > 1:
                self._checkers.fail(f"two operations are running on repository {operation.repository}")
        elif phase is OperationPhase.SWAPPING:
            self._start_swap(operation)
        elif phase is OperationPhase.DONE and kind is OperationKind.BACK_UP_VOLUMES:
            self._check_backup_content(operation)
        elif phase is OperationPhase.DONE and kind is OperationKind.RESTORE_VOLUMES and not operation.verification:
            self._check_swap_is_complete(operation)
        if operation.is_finished:
            self._checkers.probe(f"{kind.value} {phase.value}")

    # --- credentials -----------------------------------------------------------------------------------------------
    def _check_text(self, text: str, place: str) -> None:
        if any(secret in text for secret in self._secrets):
            self._checkers.fail(f"{place} contains a credential of a backup target")

    @contextmanager
    def check_logs(self) -> Iterator[None]:
        """Check the daemons' log lines, at level INFO and above, for the duration of the context."""

        def check_record(record: logging.LogRecord) -> bool:
            self._check_text(record.getMessage(), f"the log of {record.name}")
            return False  # the handler has no output

        logger, handler = logging.getLogger("swarm"), logging.Handler()
        handler.addFilter(check_record)
        level = logger.level
        logger.setLevel(min(level, logging.INFO))
        logger.addHandler(handler)
        try:
            yield
        finally:
            logger.removeHandler(handler)
            logger.setLevel(level)
