"""Checks that every committed change of an operator has exactly one audit record, in its own transaction.

An operator's transaction is recognized by what it contains, without the tables that the router classifies requests by.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence

from swarm.model.audit import AuditResult
from swarm.model.changes import AppendAudit, Change, Create, Delete, Group, Kind, Update
from swarm.model.ids import is_id
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision
from swarm.model.store.view import StoreView
from swarm.model.users import MARK
from swarm.plan.images.registry_credentials import PREFIX as LOGIN_PREFIX


def check_audit_records(view: StoreView, groups: Sequence[Group], requested: Container[str]) -> Iterator[str]:
    """Yield the violations of a committed entry. `view` is the state before it.

    `requested` has the names that requests have mentioned. Stories may write other networks and files into the store directly.
    """
    for group in groups:
        records = [change.record for change in group if isinstance(change, AppendAudit)]
        changes = [change for change in group if not isinstance(change, AppendAudit)]
        if records and view.audit.older_managers:
            yield f"an audit record was committed while managers {sorted(view.audit.older_managers)} are older"
        if len(records) > 1:
            yield f"a transaction has {len(records)} audit records: {records}"
        if not changes and any(record.result is AuditResult.OK for record in records):
            yield f"an audit record of a committed change is not in its transaction: {records}"
        by_operator = next((change for change in changes if _is_by_operator(view, change, requested)), None)
        if by_operator is not None and not records and not view.audit.older_managers:
            yield f"an operator's change has no audit record: {by_operator!r:.300}"


def _is_by_operator(view: StoreView, change: Change, requested: Container[str]) -> bool:
    """Return whether only a request can have caused this change."""
    match change:
        case Create(Revision(author=author)):
            return is_id(author) or MARK in author
        case Create(ClusterFile(name=name) | Network(name=name)):
            return name in requested and not name.startswith(
                LOGIN_PREFIX
            )  # the leader renews registry logins by itself
        case Delete(Kind.SERVICE | Kind.NETWORK | Kind.NODE | Kind.FILE | Kind.VOLUME, by=by):
            return bool(by)
        case Create(Node(certificate_serial=serial)):
            return bool(serial) and view.cluster is not None  # a join, unless it is the bootstrap
        case Update(Node() as node):
            before = view.node(node.id)
            return before is not None and before.version == node.version and before.changed_at != node.changed_at
        case Update(Cluster() as cluster) if view.cluster is not None and view.cluster.version == cluster.version:
            return view.cluster.changed_at != cluster.changed_at or view.cluster.people != cluster.people
    return False
