"""The `verifications` planner: queues the scheduled verifications, and takes each verification to its end.

The decisions are in `verifications.py` and `verification_schedule.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.verification import Verification, VerificationOutcome, VerificationResult
from swarm.model.changes import Kind, Transaction, Update
from swarm.model.errors import SwarmError
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Task, Volume
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.backups.groups import find_repository_group
from swarm.plan.backups.recovery_state import is_repository_recovering
from swarm.plan.backups.restores import list_unfinished_restores
from swarm.plan.backups.schedule import find_latest_valid_backup
from swarm.plan.backups.verification_schedule import find_next_attempt_time
from swarm.plan.backups.verifications import (
    VerificationStep,
    add_to_history,
    choose_verification_node,
    queue_verification,
)
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.member_sets import translate_to_first_slot

ALL_KEY = "all"
"""The key that replans all repositories. It cannot be a repository's ID, which contains a slash."""
VOLUME_KEY_PREFIX = "volume:"
BUSY_RETRY_DELAY_S = 30.0
"""Seconds after which a due verification checks again whether the other restores on its node have ended."""


@define
class VerificationsMemory:
    """The memory of the `verifications` planner. It is modified in place."""

    quarantined: frozenset[str] = frozenset()
    running: set[str] = field(factory=set)
    """The IDs of the repositories that have an unfinished verification."""


class VerificationsPlanner:
    """The `verifications` planner. Its keys are repository IDs, volumes' keys and `ALL_KEY`."""

    name = "verifications"
    slice_keys = 20

    def start(
        self, view: StoreView, quarantined_ids: Collection[str] = ()
    ) -> tuple[VerificationsMemory, Iterable[str]]:
        """Return an empty memory, and the IDs of all repositories that may have work."""
        return VerificationsMemory(frozenset(quarantined_ids)), _list_repositories(view)

    def dirty(self, event: Event, memory: VerificationsMemory) -> Iterable[str]:
        changed = event.object
        if isinstance(changed, Task):
            if not memory.running:
                return ()
            is_relevant = changed.is_verification or changed.status.state is TaskState.PENDING
            return sorted(memory.running) if is_relevant else ()
        if isinstance(changed, BackupOperation | Backup):
            return (changed.repository,)
        if isinstance(changed, BackupRepository):
            return (changed.id,)
        if isinstance(changed, Volume):
            is_relevant = changed.backup is not None and event.alters(Volume, lambda it: (it.backup, it.recovery))
            return (VOLUME_KEY_PREFIX + changed.name,) if is_relevant else ()
        if event.kind is Kind.BACKUP_TARGET:
            return (ALL_KEY,)
        return sorted(memory.running) if event.kind in (Kind.NODE, Kind.SERVICE) else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: VerificationsMemory, now: Instant, ids: IdGenerator
    ) -> Plan[VerificationsMemory]:
        """Plan the next step of these repositories' verifications."""
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        again = _list_repositories(view) if ALL_KEY in keys else []
        busy = {operation.node_id for operation in list_unfinished_restores(view)}
        for key in keys:
            if key.startswith(VOLUME_KEY_PREFIX):
                name = translate_to_first_slot(view, key.removeprefix(VOLUME_KEY_PREFIX))
                again += [it.id for it in view.backups.list_volume_repositories(name)]
                continue
            operations = [it for it in view.backups.list_operations(key) if _is_open(it)]
            (memory.running.add if operations else memory.running.discard)(key)
            if key in memory.quarantined:
                continue
            with working_on(key):
                if operations:
                    step = VerificationStep(view, operations[0], now, ids)
                    transaction, wake_at = step.plan(), step.wake_at
                else:
                    transaction, wake_at = _plan_schedule(view, key, busy, now, ids)
            groups += filter(None, [transaction])
            if wake_at is not None:
                wake[key] = wake_at
        return Plan(memory, tuple(groups), wake, tuple([key for key in again if key not in keys]))


def _list_repositories(view: StoreView) -> list[str]:
    ids = [repository.id for repository in view.backups.list_repositories() if repository.volumes]
    return list(dict.fromkeys([*ids, *(it.repository for it in view.backups.list_operations() if _is_open(it))]))


def _is_open(operation: BackupOperation) -> bool:
    verification = operation.verification
    return verification is not None and not (operation.is_finished and verification.result is not None)


def _plan_schedule(
    view: StoreView, id: str, busy: set[NodeId], now: Instant, ids: IdGenerator
) -> tuple[Transaction, Instant | None]:
    """Return the transaction that queues a repository's verification if it is due, or else the time to plan again.

    A node has one scheduled copy at a time, and none during a restore. `busy` gains the node that is chosen.
    """
    repository = view.backups.get_repository(id)
    group = None if repository is None else find_repository_group(view, id, next(iter(repository.volumes), ""))
    if repository is None or group is None:
        return (), None
    due_at = find_next_attempt_time(view, group, repository, now)
    backup = find_latest_valid_backup(view, id, now)
    if due_at is None or backup is None or due_at > now:
        return (), due_at
    later = Instant(now + BUSY_RETRY_DELAY_S)
    if is_repository_recovering(view, repository) or not view.versions.supports(Feature.VERIFICATION):
        return (), later
    try:
        node = choose_verification_node(view, repository)
        if node.id in busy:
            return (), later
        busy.add(node.id)
        return queue_verification(view, repository, backup, node, Verification(), ids.new(), now), None
    except SwarmError as error:
        result = VerificationResult(VerificationOutcome.INCONCLUSIVE, error.text, snapshot=backup.snapshot, at=now)
        history = add_to_history(repository.verifications, Verification(result=result))
        return (Update(evolve(repository, verifications=history)),), None
