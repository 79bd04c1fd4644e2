"""Implements the `lock` actor, which keeps each manager's disk locked with the cluster's current unlock key.

The actor watches its manager's store. So each manager changes its key independently, and a manager that was offline
unlocks with the previous key and then catches up. A new unlock key also causes the data key, which encrypts the log,
and the node's certificate to be replaced. So the previous key and a copy of the disk give access neither to later data
nor to any connection. Steps interrupted by a crash or a full disk are retried.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

import trio

from swarm.actors.store.messages import Committed, WatchStore
from swarm.ca.backup import BackupError
from swarm.ca.unlock_key import format_unlock_key
from swarm.model.changes import Kind
from swarm.model.objects import ManagerLock
from swarm.ports import threads
from swarm.ports.entropy import Entropy
from swarm.ports.storage.raft_log.store import LogStore
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.storage.upgrade_backup import encrypt_upgrade_backup, read_upgrade_backup_header
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import SwarmError
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn

log = logging.getLogger(__name__)

STORE_WATCH_REQUEST = WatchStore(frozenset({Kind.CLUSTER}))
STORE_WATCH_WINDOW = 64
RETRY_DELAY_S = 5.0
"""Seconds to wait before retrying after a disk write fails."""


class DiskLock(Actor):
    """The `lock` actor, which keeps this manager's disk encrypted with the current unlock key. `log_store` is this
    manager's open Raft log, whose data key is rotated. `on_locked` is called after each new lock.
    """

    def __init__(
        self, store: Ref, state: StateDir, log_store: LogStore, entropy: Entropy, on_locked: Callable[[], None]
    ) -> None:
        self._store = store
        self._state = state
        self._disk = log_store
        self._entropy = entropy
        self._locked = on_locked
        self._desired: ManagerLock | None = None
        self._applied: ManagerLock | None = None
        complain = partial(
            log.error,
            "could not apply the cluster's autolock setting and unlock key to this manager's disk, will retry: %s",
        )
        retry = ReconcileRetryPolicy(SwarmError, RETRY_DELAY_S, RETRY_DELAY_S, entropy.uniform)
        self._reconciler = Reconciler(self, self._plan_operation, self._record_outcome, complain, retry)

    async def on_start(self) -> None:
        self.keep_subscribed(self._store, STORE_WATCH_REQUEST, window=STORE_WATCH_WINDOW)

    @handles(Committed)
    def handle_committed(self, committed: Committed, _turn: Turn[None]) -> None:
        """Reconcile the disk with the cluster's current lock."""
        if committed.view.cluster is not None:
            self._desired = committed.view.cluster.lock
            self._reconciler.trigger()

    def _plan_operation(self) -> Operation[ManagerLock] | None:
        if self._desired is None or self._desired == self._applied:
            return None
        return partial(self._apply_lock, self._desired)

    def _record_outcome(self, outcome: ManagerLock | SwarmError) -> None:
        if isinstance(outcome, ManagerLock):
            self._applied = outcome

    async def _apply_lock(self, lock: ManagerLock) -> ManagerLock:
        vault, before = self._state.vault, self._state.vault.lock
        vault.apply_lock(lock.generation, lock.key, self._entropy)
        for _ in vault.rewrite_files():
            await trio.lowlevel.checkpoint()
        # Finish any interrupted data key rotation before starting another one.
        await self._finish_data_key_rotation()
        if vault.needs_new_data_key:
            self._state.add_data_key(self._entropy)
            await self._finish_data_key_rotation()
            vault.mark_data_key_rotated()
        if vault.needs_new_certificate:
            self._locked()
        if lock.key and read_upgrade_backup_header(self._state.root):
            await self._encrypt_upgrade_backup(format_unlock_key(lock.key))
        if vault.lock.generation != before.generation:
            log.info("this manager's disk is %s", "locked with a new key" if vault.lock.is_locked else "unlocked")
        return lock

    async def _encrypt_upgrade_backup(self, unlock_key: str) -> None:
        """Encrypt the backup of an upgrade that began without autolock. `swarm doctor` reports one that stays unencrypted."""
        try:
            if await threads.run_sync(encrypt_upgrade_backup, self._state.root, unlock_key):
                log.info("the backup from before the upgrade is now encrypted, and its passphrase is the unlock key")
        except (OSError, BackupError) as error:
            log.warning("cannot encrypt the backup from before the upgrade: %s", error)

    async def _finish_data_key_rotation(self) -> None:
        """Finish a data key rotation by re-encrypting the Raft log with the newest data key, if older keys still exist.
        No new data key is added until this step succeeds, even if disk writes keep failing for a long time.
        """
        keys = self._state.ensure_data_keys(self._entropy)
        if len(keys) > 1:
            await self._disk.rekey(keys[0])
            self._state.retire_data_keys(self._entropy)
