"""Backs up volumes to a target and restores them, while the target and restic fail.

`swarm.testing.checks.backups` checks the catalog, the content of each backup, and each swap. This module adds the
operators and the faults, and checks that every operation ends and that backups work again once the faults are over.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count

import trio

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.policy import KEEP_ALL, Retention
from swarm.model.backups.targets import TargetConnection
from swarm.model.features import Feature as Protocol
from swarm.plan.backups.operations import list_unfinished_operations
from swarm.ports.volumes.staging import list_stagings
from swarm.ports.volumes.verification_copies import list_copies
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.backups import BackupRules
from swarm.testing.faults import WorldAction
from swarm.testing.world import World
from swarm.wire.messages.backups import (
    AddBackupTarget,
    BackUpVolume,
    ListVolumeBackups,
    RemoveBackupTarget,
    SetBackupPolicy,
    StartTargetOperations,
    UpdateBackupTarget,
)
from swarm.wire.messages.volume_restores import (
    CancelRestore,
    CancelVerification,
    ConfirmRestore,
    RestoreFencedVolume,
    RestoreVolume,
    VerifyBackup,
)
from tests.sim.storm.features.backup_passwords import PasswordChanges
from tests.sim.storm.features.base import Action, Feature
from tests.sim.storm.features.volumes import APPLICATIONS, Volumes

TARGET, SPARE_TARGET = "offsite", "spare"
"""The target that always exists, and the one that operators add and remove."""
URLS = {name: f"s3:https://s3.example.com/{name}" for name in (TARGET, SPARE_TARGET)}
ENVIRONMENT = {"AWS_ACCESS_KEY_ID": "canary-access-key", "AWS_SECRET_ACCESS_KEY": "canary-secret-key"}
PASSWORD = "canary-target-password"
EVERY_MINUTE = "* * * * *"
RETENTIONS = (Retention(last=1), Retention(last=2), KEEP_ALL)
POLL_S = 0.5
END_S = 400.0
"""Seconds for the operations of a converged cluster to end. A backup may wait two minutes for a failing round."""
FINAL_ATTEMPTS = 4
"""The attempts of the last backup. Replication rounds are still abandoned at random."""
LASTING_ERRORS = ("separate data on", "are on different nodes", "already locked", "was removed")
"""The reasons for which a volume that is in use may be impossible to back up in a healthy cluster. The lock of a leader
that was lost during maintenance outlasts the scenario.
"""


class VolumeBackups(Feature):
    name = "volume-backups"
    requires = ("containers", "volumes")

    def before_boot(self) -> None:
        volumes = self.story.feature(Volumes)
        assert volumes is not None, "it is required"
        self._volumes = volumes
        self._storage = self.world.backup_storage
        self._copy_numbers = count(1)
        self._passwords = PasswordChanges(self.story, TARGET, self._storage.get_target(URLS[TARGET]), PASSWORD)
        self.rules = BackupRules(self.world.checkers, self._storage, volumes.rules, [PASSWORD, *ENVIRONMENT.values()])
        volumes.volumes.transfer.has_snapshot_faults = True
        self.world.start_soon(self._check_logs)

    async def _check_logs(self) -> None:
        with self.rules.check_logs():
            await trio.sleep_forever()

    async def after_boot(self) -> None:
        """Add the target, and give most volumes a policy before they exist, as `x-backup` does."""
        await self.story.ask_as_admin(self._draw_target(TARGET))
        for application in APPLICATIONS:
            if not self.draw.one_in(4):
                await self.story.ask(self._draw_policy(f"{application}-data", TARGET))

    def _draw_target(self, name: str) -> AddBackupTarget:
        self._storage.get_target(URLS[name]).required_environment = ENVIRONMENT
        return AddBackupTarget(
            name,
            TargetConnection(URLS[name], ENVIRONMENT),
            PASSWORD,
            cluster_keep=self.draw.pick(RETENTIONS),
            check_schedule=self.draw.pick((None, None, EVERY_MINUTE)),
        )

    def _draw_policy(self, volume: str, target: str) -> SetBackupPolicy:
        schedule = self.draw.pick(("", EVERY_MINUTE))
        verify = EVERY_MINUTE if self.draw.one_in(4) and self.store.versions.supports(Protocol.VERIFICATION) else ""
        return SetBackupPolicy(volume, target, schedule, self.draw.pick(RETENTIONS), may_create=True, verify=verify)

    # --- operators -------------------------------------------------------------------------------------------------
    def actions(self) -> Sequence[Action]:
        return (
            *[self.back_up_volume] * 4, *[self.restore_volume] * 3, self.restore_as_copy, self.cancel_operation,
            self.set_backup_policy, self.maintain_target, self.update_target, self.use_spare_target,
            *[self._passwords.change_password] * 2,
            *[self.verify_backup] * 2, self.restore_fenced_volume,
        )  # fmt: skip

    async def restore_fenced_volume(self) -> None:
        """Repeat the request of `node fence --restore` for any node. It must be refused unless the node is still fenced."""
        await self.story.ask(RestoreFencedVolume(self.pick_node().id, self._volumes.pick_volume().name))

    async def set_backup_policy(self) -> None:
        name = self._volumes.pick_volume().name
        await self.story.ask(SetBackupPolicy(name, "") if self.draw.one_in(4) else self._draw_policy(name, TARGET))

    async def back_up_volume(self) -> None:
        await self._request_backup(self._volumes.pick_volume().name)

    async def _request_backup(self, name: str) -> Sequence[BackupOperation]:
        acknowledged = self.rules.list_acknowledged_writes()
        operations = await self.story.ask(BackUpVolume(name))
        for operation in operations:
            self.rules.require_writes(operation.id, acknowledged)
        return operations

    async def _pick_backup(self) -> tuple[str, str]:
        """Return a volume, which may have been removed, and the ID of one of its backups."""
        backups = self.store.backups
        repositories = [it for it in backups.list_repositories() if backups.find_latest_backup(it.id) is not None]
        name = self.draw.pick([name for repository in repositories for name in repository.volumes])
        return name, self.draw.pick(await self.story.ask(ListVolumeBackups(name))).backup.snapshot

    async def restore_volume(self) -> None:
        """Run `swarm volume restore`, with `--yes` or with an answer that takes a while."""
        name, snapshot = await self._pick_backup()
        node = self.pick_node().id if self.draw.one_in(4) else ""
        request = RestoreVolume(name, snapshot=snapshot, node=node, is_confirmed=self.draw.one_in(3))
        id = (await self.story.ask(request)).operation.id
        if not request.is_confirmed:
            if not self.draw.one_in(3):  # otherwise the answer comes during the download
                await self._wait_for(id, lambda it: it.phase is OperationPhase.DOWNLOADED)
                await trio.sleep(self.draw.uniform(0.0, 8.0))
            await self.story.ask(CancelRestore(name, id) if self.draw.one_in(6) else ConfirmRestore(name, id))

    async def restore_as_copy(self) -> None:
        """Run `swarm volume restore --as`."""
        name, snapshot = await self._pick_backup()
        await self.story.ask(RestoreVolume(name, snapshot=snapshot, new_name=f"check{next(self._copy_numbers)}"))

    async def verify_backup(self) -> None:
        """Run `swarm volume verify`, and sometimes cancel it."""
        name, snapshot = await self._pick_backup()
        node = self.pick_node().id if self.draw.one_in(4) else ""
        await self.story.ask(VerifyBackup(name, snapshot=snapshot, node=node))
        if self.draw.one_in(3):
            await trio.sleep(self.draw.uniform(0.0, 8.0))
            await self.story.ask(CancelVerification(name))

    async def cancel_operation(self) -> None:
        """Cancel a restore or a verification, which most volumes do not have."""
        name = self._volumes.pick_volume().name
        await self.story.ask(CancelVerification(name) if self.draw.one_in(3) else CancelRestore(name))

    async def maintain_target(self) -> None:
        kind = self.draw.pick(
            (OperationKind.CHECK, OperationKind.PRUNE, OperationKind.SYNC, OperationKind.BACK_UP_CLUSTER)
        )
        await self.story.ask(StartTargetOperations(TARGET, kind))

    async def update_target(self) -> None:
        await self.story.ask(UpdateBackupTarget(TARGET, cluster_keep=self.draw.pick(RETENTIONS)))

    async def use_spare_target(self) -> None:
        """Back up a volume to a second target for a while, then make that target read-only or remove it."""
        name = self._volumes.pick_volume().name
        with suppress(SwarmError):
            await self.story.ask(self._draw_target(SPARE_TARGET))
        await self.story.ask(self._draw_policy(name, SPARE_TARGET))
        with suppress(SwarmError):
            await self._request_backup(name)
        await trio.sleep(self.draw.uniform(0.0, 10.0))
        await self.story.ask(self._draw_policy(name, TARGET))
        is_removed = not self.draw.one_in(3)
        await self.story.ask(
            RemoveBackupTarget(SPARE_TARGET) if is_removed else UpdateBackupTarget(SPARE_TARGET, is_read_only=True)
        )

    async def _wait_for(self, id: str, condition: Callable[[BackupOperation], bool] = lambda it: False) -> None:
        """Wait until an operation meets the condition, has finished, or is gone."""
        while (it := self.store.backups.get_operation(id)) is not None and not (it.is_finished or condition(it)):
            await trio.sleep(POLL_S)

    # --- faults ----------------------------------------------------------------------------------------------------
    def faults(self) -> Mapping[str, WorldAction]:
        target = self._storage.get_target(URLS[TARGET])
        return {
            "backup-target-down": partial(self._set_for_a_while, target, "is_down", True, False),
            "backup-target-slow": partial(self._set_for_a_while, target, "delay_s", 15.0, 0.0),
            "backup-credentials-refused": partial(self._set_for_a_while, target, "refuses_credentials", True, False),
            "backup-password-refused": partial(self._set_for_a_while, target, "refuses_passwords", True, False),
            "backup-restic-missing": self._uninstall_restic,
            "backup-restic-killed": self._kill_restic,
            "backup-files-unreadable": self._make_files_unreadable,
            "backup-daemon-killed": self._kill_daemon_during_call,
        }

    async def _set_for_a_while(self, subject: object, name: str, value: object, normal: object, world: World) -> None:
        setattr(subject, name, value)
        try:
            await trio.sleep(self.draw.uniform(1.0, 20.0))
        finally:
            setattr(subject, name, normal)

    async def _uninstall_restic(self, world: World) -> None:
        host = self.draw.pick(list(world.nodes.values())).machine.restic
        await self._set_for_a_while(host, "is_installed", False, True, world)

    async def _make_files_unreadable(self, world: World) -> None:
        async with trio.open_nursery() as nursery:
            for node in world.nodes.values():
                nursery.start_soon(self._set_for_a_while, node.machine.restic, "unreadable_backups", 1, 0, world)

    async def _wait_for_call(self) -> None:
        while not self._storage.list_running_calls():
            await trio.sleep(POLL_S)

    async def _kill_restic(self, world: World) -> None:
        await self._wait_for_call()
        self.draw.pick(self._storage.list_running_calls()).is_killed = True

    async def _kill_daemon_during_call(self, world: World) -> None:
        await self._wait_for_call()
        node = world.nodes[self.draw.pick(self._storage.list_running_calls()).host]
        await world.crash(node.name, power=self.draw.one_in(2))
        await trio.sleep(self.draw.uniform(0.1, 20.0))
        if not node.is_up:
            world.start(node.name)

    # --- checks ----------------------------------------------------------------------------------------------------
    async def heal(self) -> None:
        """Answer the question of every restore whose operator was interrupted."""
        self._volumes.volumes.transfer.has_snapshot_faults = False
        await self._passwords.heal()
        await self._answer_restores()

    async def _answer_restores(self) -> None:
        for operation in list_unfinished_operations(self.store):
            if operation.kind is OperationKind.RESTORE_VOLUMES and not (
                operation.is_confirmed or operation.verification
            ):
                name, id = next(filter(None, operation.destinations)), operation.id
                request = CancelRestore(name, id) if self.draw.one_in(2) else ConfirmRestore(name, id)
                with suppress(SwarmError):
                    await self.story.ask(request)

    async def check(self) -> None:
        pending = [operation.id for operation in list_unfinished_operations(self.store)]
        with trio.move_on_after(END_S):
            while problem := self._find_unsettled(pending):
                await self._answer_restores()
                await trio.sleep(POLL_S)
        if problem:
            self.world.checkers.fail(f"{END_S:g} s after converging, {problem}")
        elif names := sorted({it.volume for it in self._volumes.rules.list_writers() if self._has_policy(it.volume)}):
            await self._check_backup_succeeds(self.draw.pick(names))
        await self._passwords.check()

    def _has_policy(self, name: str) -> bool:
        volume = self.store.volumes.get_by_name(name)
        return volume is not None and volume.backup is not None and volume.backup.target == TARGET

    def _find_unsettled(self, pending: Sequence[str]) -> str:
        unfinished = list_unfinished_operations(self.store)
        for operation in unfinished:
            if operation.id in pending:
                return f"{operation.kind} in {operation.repository} is still {operation.phase}: {operation.error}"
        if not any(operation.kind is OperationKind.RESTORE_VOLUMES for operation in unfinished):
            for node in self.store.nodes():
                if (disk := self._volumes.volumes.find_disk(node.id)) is not None and (
                    list_stagings(disk) or list_copies(disk)
                ):
                    return f"{disk.host} still has the download of a restore that has ended"
            if any(task.is_verification and task.is_live for task in self.store.tasks()):
                return "the task of a verification that has ended is still live"
        return self.rules.find_catalog_problem()

    async def _check_backup_succeeds(self, name: str) -> None:
        error = ""
        for _ in range(FINAL_ATTEMPTS):
            error = f"it has not ended within {END_S:g} s"
            with trio.move_on_after(END_S):
                error = await self._back_up_and_wait(name)
            if not error or any(reason in error for reason in LASTING_ERRORS):
                return
            await trio.sleep(5.0)
        self.world.checkers.fail(f"volume {name} cannot be backed up after the faults: {error}")

    async def _back_up_and_wait(self, name: str) -> str:
        """Return the error of a backup to `TARGET`, or an empty string."""
        try:
            operations = await self._request_backup(name)
        except SwarmError as error:
            return error.text
        (id,) = [operation.id for operation in operations if operation.repository.startswith(f"{TARGET}/")]
        await self._wait_for(id)
        return self.store.backups.get_operation(id).error
