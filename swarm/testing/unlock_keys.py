"""Simulates operators who keep a cluster's unlock keys and unlock its managers after a restart.

The operators record each key as soon as it is committed, as if they had read it with `swarm unlock-key`, and try the
newest key first. A manager that none of the keys unlocks is lost, which is a violation.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

import trio

from swarm.ca.unlock_key import format_unlock_key
from swarm.model.events import Event
from swarm.model.objects import Cluster, ManagerLock
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.vault import LOCK_FILE, SEALED_PREFIX, SECRET_FILES, Vault
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.checks.checkers import Checkers
from swarm.testing.doubles.memory_files import MemoryFiles

if TYPE_CHECKING:
    from swarm.testing.sim_node import SimNode

UNLOCK_RETRY_DELAY_S = 0.5


class UnlockKeyring:
    """A record of every unlock key that the cluster has had. The `unlock` callback submits a key, as text, to the
    manager on a host.
    """

    def __init__(self, checkers: Checkers, unlock: Callable[[str, str], Awaitable[None]]) -> None:
        self._checkers = checkers
        self._unlock = unlock
        self.keys: list[bytes] = []
        """All unlock keys, oldest first."""
        checkers.on_event.append(self._record_unlock_key)

    def _record_unlock_key(self, event: Event) -> None:
        if isinstance(event.after, Cluster) and event.after.lock.key not in (b"", *self.keys):
            self.keys.append(event.after.lock.key)

    async def unlock_manager(self, node: SimNode) -> None:
        """Unlock a manager, retrying until that succeeds or its daemon exits."""
        watch = node.watch
        while node.watch is watch and watch is not None:
            try:
                for key in reversed(self.keys):
                    if await self._try_unlock_key(node, key):
                        self._checkers.probe("manager unlocked")
                        return
            except SwarmError as error:
                if error.code is ErrorCode.PRECONDITION:  # The manager is no longer locked.
                    return
                # The daemon is not listening yet, or was killed.
                await trio.sleep(UNLOCK_RETRY_DELAY_S)
            else:
                self._checkers.fail(f"manager {node.name} is locked, and none of the cluster's unlock keys unlocks it")

    async def _try_unlock_key(self, node: SimNode, key: bytes) -> bool:
        try:
            await self._unlock(node.name, format_unlock_key(key))
        except SwarmError as error:
            if error.code is not ErrorCode.DENIED:
                raise
            return False
        return True


def find_lock_problem(files: Mapping[str, bytes], log_keys: int, lock: ManagerLock, *, is_manager: bool) -> str:
    """Describe how the lock on a host's disk differs from the cluster's lock, or return "" if it matches."""
    if not is_manager:
        return "still has a lock file although it is not a manager" if LOCK_FILE in files else ""
    if not lock.generation:
        return ""
    vault = Vault(MemoryFiles(content=dict(files)))
    if vault.lock.generation != lock.generation or vault.needs_key != bool(lock.key):
        return f"has lock generation {vault.lock.generation}, but the cluster has generation {lock.generation}"
    if lock.key and not vault.open(lock.key, SeededEntropy("look")):
        return "cannot be unlocked with the cluster's unlock key"
    pending_files = [
        name for name in SECRET_FILES if name in files and files[name].startswith(SEALED_PREFIX) != bool(lock.key)
    ]
    if pending_files or not vault.lock.is_settled:
        return f"has not finished {'encrypting' if lock.key else 'decrypting'} its secret files: {pending_files}"
    if (lock.key and vault.lock.data_key_generation < lock.generation) or log_keys > 1:
        return "has not rotated its data encryption key"
    return ""
