"""Adapts the state of a manager that continues alone after `--force-new-cluster`."""

from __future__ import annotations

from swarm.actors.context import ManagerContext
from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.plan.backups.differences import distrust_comparisons

STORE_TIMEOUT_S = 10.0


async def resync_backups(manager: ManagerContext) -> None:
    """Have every repository read again, because the lost managers may have made and deleted backups.

    This runs before the leader's actors start, so that nothing else changes the repositories. Raises `SwarmError`.
    """
    view = await manager.store.ask(ReadBarrier(), timeout_s=STORE_TIMEOUT_S)
    if changes := distrust_comparisons(view):
        await manager.store.ask(ProposeChanges((changes,)), timeout_s=STORE_TIMEOUT_S)
