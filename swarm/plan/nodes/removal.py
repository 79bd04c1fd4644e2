"""The changes that remove a node from the cluster, in one group. Pure. The caller decides whether the node may go.

Its record is deleted, its certificate is refused from now on, and its tasks are given up, all in one commit, so that
nothing ever refers to a missing node.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Advance, Change, Delete, Group, Kind, Update
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.objects import Cluster, Node, TaskStatus
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView

REFUSED_AFTER_EXPIRY_S = 7 * 86400.0
"""Seconds that a removed node stays on the list of refused ones after its certificate has expired, since clocks differ.
"""


def is_gone(view: StoreView, cluster: Cluster, node_id: NodeId, cluster_id: ClusterId) -> bool:
    """Whether a node used to belong to this cluster and no longer does.

    `cluster_id` is the node's last known cluster, or empty. It matters because a restored backup has no record of the
    nodes that joined after it was taken.
    """
    return view.node(node_id) is None and (node_id in cluster.removed_nodes or cluster_id == cluster.id)


def departure(
    view: StoreView, cluster: Cluster, node: Node, now: Instant, why: str, end: TaskState = TaskState.ORPHANED
) -> Group:
    """The group that removes `node`. `why` is shown to the users of its tasks, as in `node web-3 was removed`.

    `end` is the state of tasks that had not ended: SHUTDOWN if the node has stopped them, else nobody knows.
    """
    refused = {id: end for id, end in cluster.removed_nodes.items() if not 0 < end < now - REFUSED_AFTER_EXPIRY_S}
    refused[node.id] = node.certificate_expires_at
    given_up: list[Change] = [
        Advance(
            task.id,
            status=TaskStatus(end, at=now, error=why, applied_at=now),
            reason=Reason(ReasonCode.NODE_REMOVED, why),
        )
        for task in view.tasks_of_node(node.id)
        if task.status.state < TaskState.COMPLETE
    ]
    return (*given_up, Update(evolve(cluster, removed_nodes=refused)), Delete(Kind.NODE, node.id))
