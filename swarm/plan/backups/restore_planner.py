"""The `volume-restores` planner: takes downloaded restores through their confirmation and their swap.

The decisions are in `restores.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.changes import Kind, Transaction
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.restores import CONFIRMATION_TIMEOUT_S, advance_restore
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on

_PLANNED_PHASES = (OperationPhase.DOWNLOADED, OperationPhase.SWAPPING)


@frozen
class RestoresMemory:
    """The state that the `volume-restores` planner keeps between passes."""

    waiting: frozenset[str] = frozenset()
    """The IDs of the restores that are DOWNLOADED or SWAPPING."""
    quarantined: frozenset[str] = frozenset()


class RestoresPlanner:
    """The `volume-restores` planner. Its keys are operation IDs."""

    name = "volume-restores"
    slice_keys = 10

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[RestoresMemory, Iterable[str]]:
        """Return the initial state and keys: the restores whose download is complete."""
        keys = [operation.id for operation in view.backups.list_operations() if operation.phase in _PLANNED_PHASES]
        return RestoresMemory(frozenset(keys), frozenset(quarantined_ids)), keys

    def dirty(self, event: Event, memory: RestoresMemory) -> Iterable[str]:
        if event.kind is Kind.BACKUP_OPERATION:
            is_planned = isinstance(event.after, BackupOperation) and event.after.phase in _PLANNED_PHASES
            return (event.object.id,) if is_planned or event.object.id in memory.waiting else ()
        return sorted(memory.waiting) if event.kind in (Kind.VOLUME, Kind.NODE, Kind.SERVICE) else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: RestoresMemory, now: Instant, ids: IdGenerator
    ) -> Plan[RestoresMemory]:
        """Plan the next step of each of these restores. Two swaps of one volume conflict in the store, so the second is
        planned again on the result of the first.
        """
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        waiting = set(memory.waiting)
        for key in keys:
            operation = view.backups.get_operation(key)
            if operation is None or operation.phase not in _PLANNED_PHASES or key in memory.quarantined:
                waiting.discard(key)
                continue
            waiting.add(key)
            with working_on(key):
                groups += filter(None, [advance_restore(view, operation, now, ids)])
            expires_at = Instant(operation.downloaded_at + CONFIRMATION_TIMEOUT_S)
            if operation.phase is OperationPhase.DOWNLOADED and operation.downloaded_at and expires_at > now:
                wake[key] = expires_at
        return Plan(evolve(memory, waiting=frozenset(waiting)), tuple(groups), wake)
