"""Defines the contents of a Raft entry: transactions, each a sequence of store changes that is applied atomically.

`Create`, `Update`, `Delete` and `Assign` carry the version that their author last saw, and are refused if it is stale.
`Advance` needs no version, because a task's desired state and status only move forward. Two reports therefore give the
same result in either order, and a status report cannot overwrite an orchestrator's request to stop the task.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.audit import AuditRecord
from swarm.model.features import Feature, class_since
from swarm.model.ids import Instant, NodeId, TaskId, Version
from swarm.model.objects import NEVER, StoreObject, TaskStatus
from swarm.model.placement_reasons import TaskReason
from swarm.model.prefetch import PrefetchRequest
from swarm.model.specs import GenericResource
from swarm.model.states import TaskState


class Kind(StrEnum):
    """The kinds of stored objects. The store has one table for each."""

    CLUSTER = "cluster"
    NODE = "node"
    SERVICE = "service"
    REVISION = "revision"
    TASK = "task"
    FAILURE = "failure"
    """Records of failed tasks, with their last output."""
    FILE = "file"
    """Secrets and configs."""
    NETWORK = "network"
    VOLUME = "volume"
    DRIVER_VOLUME = "driver-volume"
    STACK = "stack"
    RELEASE = "release"
    STACK_PART = "stack-part"
    ALERT = "alert"
    WEBHOOK = "webhook"
    CERTIFICATE = "certificate"
    """The TLS certificates of routed hosts."""
    ACME_ACCOUNT = "acme-account"
    ACME_BUCKET = "acme-bucket"
    BACKUP_TARGET = "backup-target"
    BACKUP_REPOSITORY = "backup-repository"
    BACKUP = "backup"
    BACKUP_OPERATION = "backup-operation"
    AUDIT = "audit"
    """Pages of the audit log. Only `AppendAudit` changes them, and it emits no event."""
    DATA_MOUNT = "data-mount"
    """The data directories that slots have mounted, as their nodes report them."""
    STACK_PATHS = "stack-paths"


@frozen(weakref_slot=False)
class Create:
    """A change that adds an object. It is refused if the ID exists, a service name is taken, or a referenced object is
    missing.

    A task references its service and revision; a revision references the secrets, configs and networks of its tasks. A
    network is also refused if its number is taken or its subnet overlaps another. A secret or config that carries a
    store version is refused if a later revision uses its name, because its author has not seen every service that needs
    the new content. Service names are unique regardless of case, and the services' numbers on a network are unique too.
    There is at most one cluster object. A revision that carries a store version is refused if a later revision of
    another service routes one of its hosts. A service is refused if its ports conflict with those that routes need.
    """

    object: StoreObject


@frozen(weakref_slot=False)
class Update:
    """A change that replaces an object. It is refused unless the stored version equals `object.version`.

    Revisions, secrets, configs and networks are immutable, so updating them is refused. It is also refused to change a
    task's service, revision, slot or (once set) node, or to give a service a name or a number on a network that is
    taken.
    """

    object: StoreObject


@frozen(weakref_slot=False)
class Delete:
    """A change that removes an object, if it still exists. It is refused if `version` is given and is not the stored
    version.

    Removing a service also removes those of its revisions that no task references. A revision cannot be removed while a
    task references it. A secret, config or network cannot be removed while a service may still start tasks that use it
    (`Service.can_create_tasks`).
    """

    kind: Kind
    id: str
    version: Version | None = None
    at: Instant = NEVER
    """The time at which an operator requested the removal."""
    by: str = ""
    """The name of the node on which the command was run."""


@frozen(weakref_slot=False)
class Advance:
    """A change that moves a task's desired state and status forward, never back. It has no effect if the task is gone.

    A new status replaces the stored one if its state ranks higher, or if the state is equal and the content differs. If
    given, `reason` and `prefetch` replace the stored values, and `waits_for` does so while the task is waiting.
    """

    task_id: TaskId
    desired: TaskState | None = None
    status: TaskStatus | None = None
    reason: TaskReason | None = None
    waits_for: str | None = None
    prefetch: PrefetchRequest | None = None


@frozen(weakref_slot=False)
class Assign:
    """A change that assigns a task to a node (status ASSIGNED).

    It is refused if the task's version is not `version`, the node is gone, or the task is already assigned to another
    node.
    """

    task_id: TaskId
    version: Version
    node_id: NodeId
    status: TaskStatus
    generic: tuple[GenericResource, ...] = ()
    reason: TaskReason | None = None


@class_since(Feature.ACCESS_CONTROL)
@frozen(weakref_slot=False)
class AppendAudit:
    """A change that adds a record to the audit log, possibly evicting older records.

    It is never refused itself, but it is dropped if its transaction is refused.
    """

    record: AuditRecord


Change: TypeAlias = Create | Update | Delete | Advance | Assign | AppendAudit
Transaction: TypeAlias = tuple[Change, ...]
"""A sequence of changes that the store applies atomically: either all of them or none."""


class RefusalCode(StrEnum):
    """The reason why the store refused a transaction."""

    EXISTS = "exists"
    NAME_TAKEN = "name-taken"
    NOT_FOUND = "not-found"
    OUT_OF_DATE = "out-of-date"
    IMMUTABLE = "immutable"
    IN_USE = "in-use"


@frozen
class TransactionRefusal:
    """The reason why a transaction was refused, which describes the first change that failed. None of the transaction's
    changes were applied.
    """

    code: RefusalCode
    kind: Kind
    id: str
    text: str


Refusal = TransactionRefusal
"""An alias of `TransactionRefusal`, kept for compatibility with earlier releases."""
TransactionResult: TypeAlias = TransactionRefusal | None
"""The outcome of a transaction: a refusal, or None if it was applied."""
