"""Changes the password of a backup target at random, as a part of the feature `volume-backups`.

Unless an older state was restored, the cluster must be able to open every repository at all times. After the faults, the
operator repeats the command, and only the latest password may then open the repositories in the catalog.
"""

from __future__ import annotations

from functools import partial

import trio

from swarm.model.backups.operations import OperationKind
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget, derive_repository_password
from swarm.model.events import Event
from swarm.plan.backups.passwords import may_have_former_key
from swarm.runtime.errors import SwarmError
from swarm.testing.doubles.restic import MemoryTarget
from swarm.wire.messages.backups import StartTargetOperations, UpdateBackupTarget
from tests.sim.storm.features.base import Story

ATTEMPTS = 20
ATTEMPT_INTERVAL_S = 10.0


class PasswordChanges:
    """The operator who changes the password of one target, and the checks of the result."""

    def __init__(self, story: Story, name: str, storage: MemoryTarget, password: str) -> None:
        self._story, self._name, self._storage = story, name, storage
        self._passwords = (password, f"{password}-2", f"{password}-3")
        self._was_changed = False
        story.world.checkers.on_event.append(self._check_access)

    async def change_password(self) -> None:
        self._was_changed = True
        await self._story.ask(UpdateBackupTarget(self._name, new_password=self._story.draw.pick(self._passwords)))

    def _get_target(self) -> BackupTarget | None:
        return self._story.world.checkers.store.backups.get_target(self._name)

    def _list_opening(self, path: str) -> list[str]:
        keys = self._storage.repositories[path].passwords
        return [password for password in self._passwords if derive_repository_password(password, path) in keys]

    def _list_unknown(self, target: BackupTarget) -> list[str]:
        """Return the passwords of the repositories that the cluster cannot open."""
        opening = map(self._list_opening, self._storage.repositories)
        return [it[0] for it in opening if {target.password, *target.former_passwords}.isdisjoint(it)]

    def _list_reused(self, target: BackupTarget) -> list[str]:
        """Return the former passwords that were set again after the restored state had recorded their removal."""
        catalog = self._story.world.checkers.store.backups.list_repositories() if self._story.restores_backup else ()
        paths = [it.path for it in catalog if it.target == self._name and not may_have_former_key(target, it)]
        opening = [self._list_opening(path) for path in paths if path in self._storage.repositories]
        return [password for passwords in opening for password in passwords if password in target.former_passwords]

    def _check_access(self, event: Event) -> None:
        target = self._get_target() if self._was_changed and not self._story.restores_backup else None
        if target is not None and self._list_unknown(target):
            self._story.world.checkers.fail(f"the cluster cannot open a repository of {self._name}")

    async def heal(self) -> None:
        """Give a restored cluster the passwords that were set after its state was saved."""
        if (target := self._get_target()) is None:
            return
        for password in dict.fromkeys(self._list_unknown(target) + self._list_reused(target)):
            current = self._list_opening(CLUSTER_REPOSITORY)[-1]
            request = UpdateBackupTarget(self._name, password=password, new_password=current)
            await self._story.retry(partial(self._story.ask_as_admin, request))

    async def check(self) -> None:
        """Finish the change, and check the keys. The lock of a lost machine outlasts the scenario, and excuses both."""
        checkers = self._story.world.checkers
        for _ in range(ATTEMPTS if self._was_changed else 0):
            if any(not lock.owner.is_running for it in self._storage.repositories.values() for lock in it.locks):
                return
            try:
                if not await self._story.ask_as_admin(StartTargetOperations(self._name, OperationKind.CHANGE_PASSWORD)):
                    break
            except SwarmError:
                pass
            await trio.sleep(ATTEMPT_INTERVAL_S)
        if not self._was_changed or (target := self._get_target()) is None:
            return
        known = {target.password, *target.former_passwords}
        for repository in checkers.store.backups.list_repositories():
            if repository.target == self._name and repository.path in self._storage.repositories:
                if [it for it in self._list_opening(repository.path) if it in known] != [target.password]:
                    checkers.fail(f"{repository.id} does not open with exactly the target's password")
                checkers.probe("backup password changed")
