"""Completes audit records on the leader, where the store knows the names of nodes and objects. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import islice
from typing import Final

from attrs import evolve

from swarm.model.alerts import Webhook
from swarm.model.audit import ANONYMOUS_USER, LOGIN_ACTION, AuditRecord, AuditResult, Retention, sanitize_record
from swarm.model.changes import AppendAudit, Change, Create, Delete, Kind, Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Cluster, ClusterFile, Node, Revision, Service, Volume
from swarm.model.states import UpdateState
from swarm.model.store.audit_table import USER_PARTITIONS
from swarm.model.store.node_names import format_author_name, format_node_name, format_task_name
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, UserRole
from swarm.model.volumes.csi import CsiVolume

ID_PREFIX_LENGTH_MIN: Final = 2
"""The shortest ID prefix that is resolved. A shorter one would match a large part of a table."""


def resolve_audit_record_names(view: StoreView, record: AuditRecord) -> AuditRecord:
    """Return the audit record with IDs replaced by names, ready to be stored. Names are used because the audit log
    outlives nodes and services.
    """
    user = format_author_name(view, record.author) if record.author else ANONYMOUS_USER
    objects = tuple(dict.fromkeys(_resolve_object_name(view, text) for text in record.objects))
    if record.credential and not view.versions.supports(Feature.ACCESS_TOKENS):
        record = evolve(record, credential="")  # an older manager would drop the field, and its store would differ
    return sanitize_record(evolve(record, user=user, objects=objects, retention=_choose_retention(view, record)))


def describe_full_audit_log(view: StoreView, record: AuditRecord) -> str:
    """Return an error message if the record's request must be refused because the audit log is full. Return an empty
    string if the request may proceed.
    """
    part = _choose_retention(view, record)
    if part not in USER_PARTITIONS.values():
        return ""
    retry_at = view.audit.find_retry_time(part, record.principal, record.at)
    if retry_at is None:
        return ""
    requests = "changes" if part is Retention.USER_CHANGES else "exec and copy requests"
    hours, minutes = divmod(math.ceil((retry_at - record.at) / 60), 60)
    return (
        f"the audit log has no space for more of your {requests}: too many were made in the last 24 hours; "
        f"try again in {hours} h {minutes} min, or ask an admin to run the command"
    )


def _choose_retention(view: StoreView, record: AuditRecord) -> Retention:
    """Return the retention class for a record. Non-admin users have their own classes."""
    if not record.principal.startswith(USER_PREFIX):
        return record.retention
    name, users = record.principal.removeprefix(USER_PREFIX), () if view.cluster is None else view.cluster.people
    is_admin = any(user.name == name and user.access is UserRole.ADMIN for user in users)
    return record.retention if is_admin else USER_PARTITIONS.get(record.retention, record.retention)


def record_transaction(view: StoreView, transaction: Transaction, request: AuditRecord, now: Instant) -> AuditRecord:
    """Return the audit record for a transaction that is about to be proposed. `view` is the state before the transaction.

    The record also names the objects that the request changes indirectly, such as the services that get a config's new
    content.
    """
    affected = [name for change in transaction for name in _list_changed_objects(view, change)]
    record = evolve(request, at=now, objects=(*request.objects, *affected))
    if request.action == LOGIN_ACTION and len(affected) == 1:
        # The client had no certificate yet. The user is the one whose token this transaction consumes.
        record = evolve(record, author=USER_PREFIX + affected[0].partition("/")[2])
    if all(_is_no_op(view, change) for change in transaction):
        record = evolve(record, result=AuditResult.UNCHANGED, retention=Retention.REJECTIONS)
    elif len(revisions := [*_list_revisions(transaction)]) == 1 and not any(map(_is_service_removal, transaction)):
        record = evolve(record, detail="; ".join(filter(None, [f"revision {revisions[0].number}", record.detail])))
    return resolve_audit_record_names(view, record)


def find_audit_record(transaction: Transaction) -> AuditRecord | None:
    """Return the audit record of an operator's transaction, or None for any other transaction."""
    return transaction[-1].record if len(transaction) > 1 and type(transaction[-1]) is AppendAudit else None


def _is_service_removal(change: Change) -> bool:
    return isinstance(change, Delete) and change.kind is Kind.SERVICE


def _list_revisions(transaction: Transaction) -> Iterator[Revision]:
    return (
        change.object for change in transaction if isinstance(change, Create) and isinstance(change.object, Revision)
    )


def _list_changed_objects(view: StoreView, change: Change) -> Iterator[str]:
    match change:
        case Create(Service() as service) | Update(Service() as service):
            yield f"service/{service.spec.name}"
        case Create(Node() as node) | Update(Node() as node):
            yield f"node/{node.id}"
        case Create(Webhook() as webhook):
            yield f"webhook/{webhook.name}"
        case Create(ClusterFile() as file):
            yield f"{file.kind}/{file.name}"
        case Create(Volume() | CsiVolume() as volume) | Update(Volume() | CsiVolume() as volume):
            yield f"volume/{volume.id}"
        case Update(Cluster() as cluster) if view.cluster is not None and cluster.people is not view.cluster.people:
            before = {user.name: user for user in view.cluster.people}
            yield from (f"user/{user.name}" for user in cluster.people if before.get(user.name) != user)


def _is_no_op(view: StoreView, change: Change) -> bool:
    """Return True if the change alters nothing except timestamps and revision numbers."""
    match change:
        case Create(Revision()):
            return True  # the accompanying service change decides
        case Update(Service() as after) if (before := view.service(after.id)) is not None:
            status = before.update_status
            if status is not None and status.state not in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED):
                return after == before  # the same spec resumes a paused update
            ignored = ("revision", "previous", "updated_at", "update_status")
            return evolve(after, **{name: getattr(before, name) for name in ignored}) == before
        case Update(Node() as node) if (old_node := view.node(node.id)) is not None:
            return evolve(node, changed_at=old_node.changed_at, changed_by=old_node.changed_by) == old_node
        case Update(Cluster() as cluster) if (old := view.cluster) is not None:
            return evolve(cluster, changed_at=old.changed_at, changed_by=old.changed_by) == old
        case Update(Volume() as volume) if (old_volume := view.volumes.get_by_name(volume.id)) is not None:
            return evolve(volume, changed_at=old_volume.changed_at) == old_volume
        case Update(CsiVolume() as csi_volume):
            return csi_volume == view.volumes.of_drivers.get_by_name(csi_volume.id)
        case Delete(Kind.VOLUME, id):
            return view.volumes.get_by_name(id) is None
    return False


def _resolve_object_name(view: StoreView, text: str) -> str:
    kind, _, name = text.partition("/")
    if kind == "node":
        return f"node/{format_node_name(view, NodeId(_expand_id_prefix(view, Kind.NODE, name)))}"
    if kind in ("service", "task"):
        # The target of an exec may be a service or a task. As there, a service takes precedence.
        service = view.get_service_by_name(name) or view.service(ServiceId(_expand_id_prefix(view, Kind.SERVICE, name)))
        if service is not None:
            return f"service/{service.spec.name}"
        if kind == "task" and (task := view.task(TaskId(_expand_id_prefix(view, Kind.TASK, name)))) is not None:
            return f"task/{format_task_name(view, task)}"
    return text


def _expand_id_prefix(view: StoreView, kind: Kind, prefix: str) -> str:
    """Return the full ID if exactly one object of this kind has an ID that starts with `prefix`. Otherwise, return
    `prefix` unchanged.
    """
    ids = [*islice(view.find_ids_by_prefix(kind, prefix), 2)] if len(prefix) >= ID_PREFIX_LENGTH_MIN else []
    return ids[0] if len(ids) == 1 else prefix
