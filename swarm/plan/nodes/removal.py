"""Builds the transaction that removes a node from the cluster. Pure. The caller decides whether the removal is allowed.

The node's record is deleted, its certificate is blocklisted and its tasks are terminated, all in one commit, so that
nothing ever refers to a missing node.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Advance, Change, Delete, Kind, Transaction, Update
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.objects import Cluster, Node, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView

BLOCKLIST_RETENTION_S = 7 * 86400.0
"""Seconds for which a removed node stays on the blocklist after its certificate has expired, to allow for clock skew."""


def is_removed_node(view: StoreView, cluster: Cluster, node_id: NodeId, cluster_id: ClusterId) -> bool:
    """Return True if a node used to belong to this cluster but no longer does.

    `cluster_id` is the node's last known cluster, or empty. It is needed because a restored backup has no record of
    nodes that joined after the backup was taken.
    """
    return view.node(node_id) is None and (node_id in cluster.removed_nodes or cluster_id == cluster.id)


def build_node_removal(
    view: StoreView,
    cluster: Cluster,
    node: Node,
    now: Instant,
    reason: str,
    final_state: TaskState = TaskState.ORPHANED,
) -> Transaction:
    """Return the transaction that removes `node`. `reason` is recorded on its tasks, as in `node web-3 was removed`.

    `final_state` is the state given to tasks that had not terminated: SHUTDOWN if the node has stopped them, otherwise
    ORPHANED.
    """
    refused = {
        id: final_state
        for id, final_state in cluster.removed_nodes.items()
        if not 0 < final_state < now - BLOCKLIST_RETENTION_S
    }
    refused[node.id] = node.certificate_expires_at
    given_up: list[Change] = [
        Advance(
            task.id,
            status=TaskStatus(final_state, at=now, error=reason, applied_at=now),
            reason=TaskReason(ReasonCode.NODE_REMOVED, reason),
        )
        for task in view.tasks_of_node(node.id)
        if task.status.state < TaskState.COMPLETE
    ]
    return (*given_up, Update(evolve(cluster, removed_nodes=refused)), Delete(Kind.NODE, node.id))
