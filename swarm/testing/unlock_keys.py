"""Simulated operators, who keep a cluster's unlock keys and unlock managers after a restart.

They note each key as soon as it is committed, as an operator reads it with `swarm unlock-key`, and try the newest first.
A manager that none of the keys opens is lost, which is a violation.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

import trio

from swarm.ca.unlock_key import unlock_key_text
from swarm.model.events import Event
from swarm.model.objects import Cluster, ManagerLock
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.vault import LOCK_FILE, SEALED, SECRET_FILES, Vault
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.checks.checkers import Checkers
from swarm.testing.doubles.memory_files import MemoryFiles

if TYPE_CHECKING:
    from swarm.testing.sim_node import SimNode

TRY_AGAIN_S = 0.5


class KeyKeepers:
    """They know all keys that the cluster ever had. `unlock` gives one, as text, to the manager on a machine."""

    def __init__(self, checkers: Checkers, unlock: Callable[[str, str], Awaitable[None]]) -> None:
        self._checkers = checkers
        self._unlock = unlock
        self.keys: list[bytes] = []
        """Oldest first."""
        checkers.on_event.append(self._note)

    def _note(self, event: Event) -> None:
        if isinstance(event.after, Cluster) and event.after.lock.key not in (b"", *self.keys):
            self.keys.append(event.after.lock.key)

    async def open(self, node: SimNode) -> None:
        """Give a manager its key, unless it ends before."""
        watch = node.watch
        while node.watch is watch and watch is not None:
            try:
                for key in reversed(self.keys):
                    if await self._fits(node, key):
                        self._checkers.probe("manager unlocked")
                        return
            except SwarmError as error:
                if error.code is ErrorCode.PRECONDITION:  # it is no longer locked
                    return
                # The daemon is about to listen, or was killed.
                await trio.sleep(TRY_AGAIN_S)
            else:
                self._checkers.fail(f"{node.name} is locked, and none of the cluster's keys opens it")

    async def _fits(self, node: SimNode, key: bytes) -> bool:
        try:
            await self._unlock(node.name, unlock_key_text(key))
        except SwarmError as error:
            if error.code is not ErrorCode.DENIED:
                raise
            return False
        return True


def lock_problem(files: Mapping[str, bytes], log_keys: int, lock: ManagerLock, *, is_manager: bool) -> str:
    """What is wrong with the lock of a machine's disk; empty if it is the cluster's."""
    if not is_manager:
        return "keeps a lock, and is not a manager" if LOCK_FILE in files else ""
    if not lock.generation:
        return ""
    vault = Vault(MemoryFiles(content=dict(files)))
    if vault.lock.generation != lock.generation or vault.needs_key != bool(lock.key):
        return f"has lock {vault.lock.generation}, and the cluster has {lock.generation}"
    if lock.key and not vault.open(lock.key, SeededEntropy("look")):
        return "does not open with the cluster's key"
    wrong = [name for name in SECRET_FILES if name in files and files[name].startswith(SEALED) != bool(lock.key)]
    if wrong or not vault.lock.is_settled:
        return f"has not {'sealed' if lock.key else 'opened'} {wrong}"
    if (lock.key and vault.lock.data_key_generation < lock.generation) or log_keys > 1:
        return "has not replaced its data key"
    return ""
