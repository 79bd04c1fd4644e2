"""The actor `lock`, on each manager: keeps its disk locked with the cluster's present unlock key.

It follows its manager's store. So each manager changes its key on its own, and one that was off opens with the
previous key and then catches up. A new unlock key also replaces the data key, which seals the log, and the node's
certificate. So the previous key and a copy of the disk open nothing that is written later, and no connection. Steps
that a crash or a full disk interrupts are repeated.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

import trio

from swarm.actors.store.messages import Committed, WatchStore
from swarm.model.changes import Kind
from swarm.model.objects import ManagerLock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.raft_log.store import LogStore
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import SwarmError
from swarm.runtime.reconciler import Operation, Reconciler, Retry
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn

log = logging.getLogger(__name__)

WATCHED = WatchStore(frozenset({Kind.CLUSTER}))
WATCH_WINDOW = 64
RETRY_S = 5.0
"""Seconds between attempts on a disk that refuses."""


class DiskLock(Actor):
    """`disk` is the open log of this manager, whose data key is replaced. `locked` is called after each new lock."""

    def __init__(
        self, store: Ref, state: StateDir, disk: LogStore, entropy: Entropy, locked: Callable[[], None]
    ) -> None:
        self._store = store
        self._state = state
        self._disk = disk
        self._entropy = entropy
        self._locked = locked
        self._wanted: ManagerLock | None = None
        self._done: ManagerLock | None = None
        complain = partial(log.error, "the disk does not have the cluster's present lock yet: %s")
        retry = Retry(SwarmError, RETRY_S, RETRY_S, entropy.uniform)
        self._reconciler = Reconciler(self, self._apply, self._ended, complain, retry)

    async def started(self) -> None:
        self.keep_subscribed(self._store, WATCHED, window=WATCH_WINDOW)

    @on(Committed)
    def heed(self, committed: Committed, _turn: Turn[None]) -> None:
        """Take the cluster's lock."""
        if committed.view.cluster is not None:
            self._wanted = committed.view.cluster.lock
            self._reconciler.want()

    def _apply(self) -> Operation[ManagerLock] | None:
        if self._wanted is None or self._wanted == self._done:
            return None
        return partial(self._seal, self._wanted)

    def _ended(self, outcome: ManagerLock | SwarmError) -> None:
        if isinstance(outcome, ManagerLock):
            self._done = outcome

    async def _seal(self, lock: ManagerLock) -> ManagerLock:
        vault, before = self._state.vault, self._state.vault.lock
        vault.follow(lock.generation, lock.key, self._entropy)
        for _ in vault.settle():
            await trio.lowlevel.checkpoint()
        await self._complete_data_key()
        if vault.wants_data_key:
            self._state.add_data_key(self._entropy)
            await self._complete_data_key()
            vault.data_key_replaced()
        if vault.wants_certificate:
            self._locked()
        if vault.lock.generation != before.generation:
            log.info("this manager's disk is %s", "locked with a new key" if vault.lock.is_locked else "unlocked")
        return lock

    async def _complete_data_key(self) -> None:
        """Seal the log with the newest data key if there are others. No further one is added before that succeeds, however
        long a disk refuses."""
        keys = self._state.data_keys(self._entropy)
        if len(keys) > 1:
            await self._disk.rekey(keys[0])
            self._state.retire_data_keys(self._entropy)
