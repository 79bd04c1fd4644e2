"""Turns a backup's state into that of a new cluster with one manager. Pure.

Cluster id, authority, tokens, services and workers with their tasks all stay. The managers of that time are removed,
since their Raft state belongs to a history that no longer applies. As with `swarm node rm`, their certificates are
refused, so that none of them can speak for the cluster again. Their machines join again with a token. Limited
tokens are gone.

Users keep their roles, but their logins and invitations end: the backup cannot show which of them were revoked later.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.audit import AuditRecord, sanitize_record
from swarm.model.changes import AppendAudit, Create, Group, Update
from swarm.model.ids import Instant, Version
from swarm.model.objects import Node
from swarm.model.states import Role
from swarm.model.store.store import Store
from swarm.plan.nodes.removal import departure
from swarm.plan.user_logins import end_logins
from swarm.plan.volumes.restore import require_verification


def restore(store: Store, manager: Node, now: Instant, hostname: str = "") -> list[str]:
    """Change `store` in place so that `manager` is its only manager. Returns the names of the removed ones.

    `hostname` names the manager in the audit record of the restore, since its node has not described itself yet.
    """
    assert store.cluster is not None, "a backup holds a cluster"
    _apply(store, require_verification(store))
    forgotten = []
    for node in list(store.nodes()):
        if node.role is Role.MANAGER or node.spec.desired_role is Role.MANAGER:
            why = f"node {node.description.hostname or node.id} was a manager before the cluster was restored from a backup"
            forgotten.append(node.description.hostname or node.id)
            _apply(store, departure(store, store.cluster, node, now, why))
    people = tuple([end_logins(person, now) for person in store.cluster.people])
    # The uses of limited tokens since the backup are unknown.
    group: Group = (Create(manager), Update(evolve(store.cluster, limited_tokens=(), people=people)))
    if not store.audit.older_managers:
        name = hostname or manager.id
        record = AuditRecord(now, manager.id, "swarm restore", "cluster.restore", (f"node/{name}",), user=name)
        group = (*group, AppendAudit(sanitize_record(record)))
    _apply(store, group)
    return forgotten


def _apply(store: Store, group: object) -> None:
    [result], _ = store.apply([group], Version(store.version + 1))  # type: ignore[list-item]
    assert result is None, f"nobody else changes this store: {result}"
