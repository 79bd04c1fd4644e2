"""How long a service waits for a lost node, and which tasks are finally given up with the node. Pure."""

from __future__ import annotations

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster, Task
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.nodes.liveness import ORPHAN_AFTER_S


def patience_s(spec: ServiceSpec, cluster: Cluster | None) -> float | None:
    """The service's `replace_after_s`, else the cluster's. None when neither is set."""
    if spec.replace_after_s is None and cluster is not None:
        return cluster.settings.replace_after_s
    return spec.replace_after_s


def given_up(view: StoreView, node_id: NodeId, now: Instant) -> list[Task]:
    """Tasks of a node that has been DOWN for a day, except those of services that wait longer."""
    return [task for task in view.tasks_of_node(node_id) if task.is_on_node and not _waits_longer(view, task, now)]


def _waits_longer(view: StoreView, task: Task, now: Instant) -> bool:
    service, node = view.service(task.service_id), view.node(task.node_id)
    if service is None or node is None:
        return False
    after_s = patience_s(service.spec, view.cluster)
    return after_s is not None and after_s > ORPHAN_AFTER_S and now < node.status.since + after_s
