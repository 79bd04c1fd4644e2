"""Implements the replicated store, which applies committed transactions with the same result on every member.

Each transaction is applied atomically. It is first validated (`validator.py`) and then stored. Nothing is written until
its last change has passed, so a refusal leaves no trace and needs no rollback. The transactions that arrive by the
hundred thousand (a single task creation, `Assign` or `Advance`) take a fast path without an overlay. Only committed
entries may be passed to `apply`. This code never reads a clock or draws a random number, and no transaction's content
can make it raise.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import cast

from swarm.model.alerts import Alert, Webhook
from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate
from swarm.model.changes import Advance, Assign, Create, Kind, Transaction, TransactionResult
from swarm.model.codec.construct import make_constructor
from swarm.model.events import Event
from swarm.model.failures import TaskFailure
from swarm.model.ids import Version
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Service, StoreObject, Task, Volume
from swarm.model.stacks import Release, Stack, StackPart, StackPaths
from swarm.model.store.backup_table import BACKUP_KINDS, BackupObject
from swarm.model.store.tables import StoreTables
from swarm.model.store.task_changes import (
    apply_advance,
    apply_assignment,
    copy_with_version,
    validate_assignment,
    validate_new_task,
)
from swarm.model.store.validator import TransactionRefusedError, TransactionValidator, get_kind
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.inventory import DataMount

__all__ = ["Store", "get_kind"]

_TASK = Kind.TASK
_new_event = make_constructor(Event)


class Store(StoreTables):
    """The replicated store, which consists of the tables and the logic that applies Raft entries. It also implements
    `view.StoreView` for its current state.
    """

    __slots__ = ()

    def apply(self, transactions: Sequence[Transaction], index: Version) -> tuple[list[TransactionResult], list[Event]]:
        """Apply one committed entry. Return a result for each transaction, and an event for each changed object, in order.

        `index` is the entry's Raft index, and becomes the version of every changed object. Raises `ValueError` if it is
        not higher than the previous index, because an entry must not be applied twice.
        """
        if index <= self._version:
            raise ValueError(f"cannot apply entry {index}: the store is already at index {self._version}")
        self._version = index
        results: list[TransactionResult] = []
        events: list[Event] = []
        for transaction in transactions:
            change = transaction[0] if len(transaction) == 1 else None
            # The types are final: an identity test is cheaper than a match, and this loop runs 200,000 times a second.
            if type(change) is Assign:
                results.append(self._apply_task_assignment(change, index, events))
            elif type(change) is Advance:
                self._apply_task_advance(change, index, events)
                results.append(None)
            elif type(change) is Create and type(change.object) is Task:
                results.append(self._create_task(change.object, index, events))
            else:
                results.append(self._apply_transaction(transaction, index, events))
        return results, events

    def restore(self, objects: Iterable[StoreObject], index: Version) -> list[Event]:
        """Replace the store's content with a dump taken at `index`. Return events that describe the differences."""
        tables = StoreTables()
        tables.load(objects)
        before = {(get_kind(obj), obj.id): obj for obj in self.dump()}
        events: list[Event] = []
        for after in tables.dump():
            kind = get_kind(after)
            old = before.pop((kind, after.id), None)
            if old != after:
                events.append(_new_event(kind, old, after))
        deletions = [Event(kind, old, None) for (kind, _), old in before.items()]
        self.replace(tables, index)
        # A dump lists each object after those it references, so reversing the deletions reports dependents first.
        return [*reversed(deletions), *events]

    def replace(self, tables: StoreTables, index: Version) -> None:
        """Complete a restore by adopting `tables`, which were loaded incrementally."""
        for name in StoreTables.__slots__:
            setattr(self, name, getattr(tables, name))
        self._version = index

    # --- fast paths for single-change transactions -----------------------------------------------------------------
    def _apply_task_assignment(self, change: Assign, index: Version, events: list[Event]) -> TransactionResult:
        before = self._tasks.get(change.task_id)
        node = self._nodes.get(change.node_id)
        # Run the full check only if something is unusual. A task that was created for this node passes it.
        if before is None or node is None or before.version != change.version or before.node_id:
            refusal = validate_assignment(change, before, node)
            if refusal is not None or before is None or node is None:
                return refusal
        after = apply_assignment(before, change, node.id, index)
        self._put_task(before, after)
        events.append(_new_event(_TASK, before, after))
        return None

    def _apply_task_advance(self, change: Advance, index: Version, events: list[Event]) -> None:
        before = self._tasks.get(change.task_id)
        if before is None:
            return
        after = apply_advance(before, change, index)
        if after is not before:
            self._put_task(before, after)
            events.append(_new_event(_TASK, before, after))

    def _create_task(self, task: Task, index: Version, events: list[Event]) -> TransactionResult:
        refusal = validate_new_task(
            task,
            task_exists=task.id in self._tasks,
            service_exists=task.service_id in self._services,
            revision_exists=self.get_revision_entry(task.service_id, task.revision) is not None,
        )
        if refusal is None:
            after = copy_with_version(task, index)
            self._put_task(None, after)
            events.append(_new_event(_TASK, None, after))
        return refusal

    # --- general transactions --------------------------------------------------------------------------------------
    def _apply_transaction(self, transaction: Transaction, index: Version, events: list[Event]) -> TransactionResult:
        validator = TransactionValidator(self, index)
        try:
            for change in transaction:
                validator.resolve(change)
        except TransactionRefusedError as refused:
            return refused.refusal
        for kind, before, after in validator.transitions:
            self._put_object(kind, before, after)
            events.append(_new_event(kind, before, after))
        for record in validator.records:
            self.audit.append(record, index)  # no event, since no planner or watcher needs to wake up
        return None

    def _put_object(self, kind: Kind, before: StoreObject | None, after: StoreObject | None) -> None:
        if kind is Kind.TASK:
            self._put_task(cast("Task | None", before), cast("Task | None", after))
        elif kind is Kind.SERVICE:
            self._put_service(cast("Service | None", before), cast("Service | None", after))
        elif kind is Kind.REVISION:
            self._put_revision(cast("Revision | None", before), cast("Revision | None", after))
        elif kind is Kind.NODE:
            self._put_node(cast("Node | None", before), cast("Node | None", after))
        elif kind is Kind.FAILURE:
            self.failures.put(cast("TaskFailure | None", before), cast("TaskFailure | None", after))
        elif kind is Kind.FILE:
            self.files.put(cast("ClusterFile | None", before), cast("ClusterFile | None", after))
        elif kind is Kind.NETWORK:
            self.networks.put(cast("Network | None", before), cast("Network | None", after))
        elif kind is Kind.VOLUME:
            self.volumes.put(cast("Volume | None", before), cast("Volume | None", after))
        elif kind is Kind.DATA_MOUNT:
            self.data_mounts.put(cast("DataMount | None", before), cast("DataMount | None", after))
        elif kind is Kind.DRIVER_VOLUME:
            self.volumes.of_drivers.put(cast("CsiVolume | None", before), cast("CsiVolume | None", after))
        elif kind is Kind.ALERT:
            self.alerts.put(cast("Alert | None", before), cast("Alert | None", after))
        elif kind is Kind.WEBHOOK:
            self.alerts.put_webhook(cast("Webhook | None", before), cast("Webhook | None", after))
        elif kind is Kind.CERTIFICATE:
            self.certificates.put(cast("HostCertificate | None", before), cast("HostCertificate | None", after))
        elif kind is Kind.ACME_ACCOUNT:
            self.certificates.put_account(cast("AcmeAccount | None", before), cast("AcmeAccount | None", after))
        elif kind is Kind.ACME_BUCKET:
            self.certificates.put_bucket(cast("AcmeRateBucket | None", before), cast("AcmeRateBucket | None", after))
        elif kind is Kind.STACK:
            self.stacks.put_stack(cast("Stack | None", before), cast("Stack | None", after))
        elif kind is Kind.RELEASE:
            self.stacks.put_release(cast("Release | None", before), cast("Release | None", after))
        elif kind is Kind.STACK_PATHS:
            self.stacks.put_paths(cast("StackPaths | None", before), cast("StackPaths | None", after))
        elif kind is Kind.STACK_PART:
            self._put_stack_part(cast("StackPart | None", before), cast("StackPart | None", after))
        elif kind in BACKUP_KINDS.values():
            self.backups.put(cast("BackupObject | None", before), cast("BackupObject | None", after))
        else:
            self._cluster = cast("Cluster | None", after)
