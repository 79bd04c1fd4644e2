"""The contents of a Raft entry: groups of changes to the store. Each group is applied as a whole or refused as a whole.

`Create`, `Update`, `Delete` and `Assign` carry the version that their author has seen, and are refused when it is out
of date. `Advance` needs no version: a task's desired state and status only move forward. So two reports give the same
task in either order, and an orchestrator's stop cannot be lost to a status report.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TypeAlias

from attrs import frozen

from swarm.model.audit import AuditRecord
from swarm.model.ids import Instant, NodeId, TaskId, Version
from swarm.model.objects import NEVER, StoreObject, TaskStatus
from swarm.model.placement_reasons import Reason
from swarm.model.specs import GenericResource
from swarm.model.states import TaskState


class Kind(StrEnum):
    """The store's tables."""

    CLUSTER = "cluster"
    NODE = "node"
    SERVICE = "service"
    REVISION = "revision"
    TASK = "task"
    FILE = "file"
    """Secrets and configs."""
    NETWORK = "network"
    VOLUME = "volume"
    DRIVER_VOLUME = "driver-volume"
    AUDIT = "audit"
    """Pages of the audit log. Only `AppendAudit` changes them, and that causes no event."""


@frozen(weakref_slot=False)
class Create:
    """Add an object. Refused when its id exists, a service's name is taken, or something it refers to is missing.

    A task refers to its service and revision; a revision refers to the secrets, configs and networks of its tasks. A
    network is also refused when its number or part of its subnet is taken. A file that carries a version of the store
    is refused when a later revision uses its name: its author has not seen every service that needs the new content.
    Service names are unique regardless of case, and so are services' numbers on a network. There is at most one
    cluster object.
    """

    object: StoreObject


@frozen(weakref_slot=False)
class Update:
    """Replace an object whose stored version equals `object.version`; refused otherwise.

    Revisions, files and networks never change, so updating them is refused. So is changing a task's service, revision,
    slot or (once set) node, and giving a service a name or a number on a network that is taken.
    """

    object: StoreObject


@frozen(weakref_slot=False)
class Delete:
    """Remove an object. Refused when `version` is given and is not the stored one. Does nothing if the object is gone.

    Removing a service also removes its revisions that no task refers to. A revision cannot be removed while a task
    refers to it. A file or network cannot be removed while a service may still start tasks with it
    (`Service.may_start`).
    """

    kind: Kind
    id: str
    version: Version | None = None
    at: Instant = NEVER
    """When an operator asked for it."""
    by: str = ""
    """The name of the node on which the command was run."""


@frozen(weakref_slot=False)
class Advance:
    """Move a task's desired state and status forward, never back. Does nothing if the task is gone.

    A new status replaces the stored one when its state ranks higher, or is equal and the content differs. `reason`
    replaces the stored reason if given, and so does `waits_for` while the task waits.
    """

    task_id: TaskId
    desired: TaskState | None = None
    status: TaskStatus | None = None
    reason: Reason | None = None
    waits_for: str | None = None


@frozen(weakref_slot=False)
class Assign:
    """Assign a task to a node (status ASSIGNED). Refused when the task's version is not `version`.

    Also refused when the node is gone, or the task already has another node.
    """

    task_id: TaskId
    version: Version
    node_id: NodeId
    status: TaskStatus
    generic: tuple[GenericResource, ...] = ()
    reason: Reason | None = None


@frozen(weakref_slot=False)
class AppendAudit:
    """Add a record to the audit log, which may evict older ones. Never refused, but dropped with a group that is."""

    record: AuditRecord


Change: TypeAlias = Create | Update | Delete | Advance | Assign | AppendAudit
Group: TypeAlias = tuple[Change, ...]


class RefusalCode(StrEnum):
    """Why a group was refused."""

    EXISTS = "exists"
    NAME_TAKEN = "name-taken"
    NOT_FOUND = "not-found"
    OUT_OF_DATE = "out-of-date"
    IMMUTABLE = "immutable"
    IN_USE = "in-use"


@frozen
class GroupRefusal:
    """The first change of a group that could not be applied. Nothing of the group was."""

    code: RefusalCode
    kind: Kind
    id: str
    text: str


Refusal = GroupRefusal
"""The released name."""
GroupResult: TypeAlias = GroupRefusal | None
"""None means that the group was applied."""
