"""Checks that every committed operator change has exactly one audit record, in the same transaction.

An operator's transaction is recognized by its contents, independently of the tables that the router uses to classify
requests.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence

from swarm.model.audit import AuditResult
from swarm.model.changes import AppendAudit, Change, Create, Delete, Kind, Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import is_id
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX
from swarm.plan.access.credential_usage import strip_usage
from swarm.plan.images.registry_credentials import REGISTRY_SECRET_PREFIX as LOGIN_PREFIX


def check_audit_records(view: StoreView, groups: Sequence[Transaction], requested: Container[str]) -> Iterator[str]:
    """Yield the audit violations in a committed entry. `view` is the state before the entry.

    `requested` holds the object names that have appeared in requests. Scenarios may write other networks and files
    directly to the store.
    """
    for group in groups:
        records = [change.record for change in group if isinstance(change, AppendAudit)]
        changes = [change for change in group if not isinstance(change, AppendAudit)]
        if records and not view.versions.supports(Feature.ACCESS_CONTROL):
            older = view.versions.list_older_managers(Feature.ACCESS_CONTROL)
            yield f"an audit record was committed while managers {older} run an older version"
        if len(records) > 1:
            yield f"a transaction must have at most one audit record, but has {len(records)}: {records}"
        if not changes and any(record.result is AuditResult.OK for record in records):
            yield f"the audit record of a successful change must be in the same transaction as the change: {records}"
        operator_change = next((change for change in changes if _is_operator_change(view, change, requested)), None)
        if operator_change is not None and not records and view.versions.supports(Feature.ACCESS_CONTROL):
            yield f"an operator's change has no audit record: {operator_change!r:.300}"


def _is_operator_change(view: StoreView, change: Change, requested_names: Container[str]) -> bool:
    """Return True if only an operator's request can have caused this change."""
    match change:
        case Create(Revision(author=author)):
            return is_id(author) or USER_PREFIX in author
        case Create(ClusterFile(name=name) | Network(name=name)):
            return name in requested_names and not name.startswith(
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
            before_users, users = ([*map(strip_usage, state.people)] for state in (view.cluster, cluster))
            ends_rotation = view.cluster.root_certificate != cluster.root_certificate  # the planner drops all tokens
            return view.cluster.changed_at != cluster.changed_at or (before_users != users and not ends_rotation)
    return False
