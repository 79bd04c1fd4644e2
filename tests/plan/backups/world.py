"""Provides a test world with a backup target. Its nodes keep markers, and tests end the running operations by hand."""

from __future__ import annotations

from attrs import evolve

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.policy import DEFAULT_RETENTION, BackupPolicy
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget, TargetConnection, build_volume_repository_path
from swarm.model.changes import Create, Update
from swarm.model.objects import Volume
from swarm.plan.backups.operations import fail_operation, finish_operation, queue_operation
from tests.plan.volumes.marker_world import MarkerWorld

TARGET = "offsite"
PASSWORD = "target-password"


class BackupWorld(MarkerWorld):
    """A `MarkerWorld` with helpers for targets, policies, the catalog and operations."""

    def add_target(self, name=TARGET, **fields):
        """Create a target. Unless `fields` say otherwise, it has no scheduled cluster backups and no checks."""
        connection = TargetConnection(f"s3:https://s3.example.com/{name}", {"AWS_SECRET_ACCESS_KEY": "s3-secret"})
        fields = {"cluster_schedule": "", "check_schedule": "", "created_at": self.now, **fields}
        self.commit(Create(BackupTarget(name, connection, PASSWORD, **fields)))

    def change_target(self, name=TARGET, **fields):
        self.commit(Update(evolve(self.store.backups.get_target(name), **fields)))

    def set_policy(self, name="data", schedule="0 3 * * *", keep=DEFAULT_RETENTION, target=TARGET):
        policy, volume = BackupPolicy(target, schedule, keep, self.now), self.volume(name)
        self.commit(Update(evolve(volume, backup=policy)) if volume else Create(Volume(name, backup=policy)))

    def repository(self, *volumes, path="", target=TARGET):
        """Return the repository of the volumes (`data` by default) or the one at `path`, or None."""
        return self.store.backups.get_repository(
            f"{target}/{path or build_volume_repository_path(volumes or ['data'])}"
        )

    def add_backup(self, snapshot, at, *volumes, path="", target=TARGET, **fields):
        """Add a backup to the catalog, and create its repository if necessary. Return the backup."""
        volumes = () if path else tuple(sorted(volumes or ["data"]))
        repository = BackupRepository(target, path or build_volume_repository_path(volumes), volumes, self.now)
        if self.store.backups.get_repository(repository.id) is None:
            self.commit(Create(repository))
        backup = Backup(repository.id, snapshot, at, **fields)
        self.commit(Create(backup))
        return backup

    def queue(self, kind=OperationKind.BACK_UP_VOLUMES, *volumes, path="", target=TARGET, **fields):
        """Queue an operation as a user would, and return its ID."""
        id, volumes = self.ids.new(), () if path else volumes or ("data",)
        path = path or build_volume_repository_path(volumes)
        fields = {"requested_by": "alice", **fields}
        self.commit(*queue_operation(self.store, target, path, volumes, kind, id, self.now, **fields))
        return id

    def operation(self, id):
        return self.store.backups.get_operation(id)

    def list_running(self):
        """Return the running operations, oldest first."""
        return [it for it in self.store.backups.list_operations() if it.phase is OperationPhase.RUNNING]

    def finish(self, id, backup=None):
        self.commit(*finish_operation(self.store, self.operation(id), self.now, backup))

    def fail(self, id, error="Access Denied"):
        self.commit(*fail_operation(self.store, self.operation(id), error, self.now))
