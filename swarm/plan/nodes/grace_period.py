"""Determines how long a service waits for a lost node, and which of the node's tasks are eventually orphaned. Pure."""

from __future__ import annotations

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster, Task
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.nodes.liveness import ORPHAN_AFTER_S


def get_replace_after_s(spec: ServiceSpec, cluster: Cluster | None) -> float | None:
    """Return the service's `replace_after_s` setting, falling back to the cluster's setting. Return None if neither is set."""
    if spec.replace_after_s is None and cluster is not None:
        return cluster.settings.replace_after_s
    return spec.replace_after_s


def get_task_replace_after_s(view: StoreView, task: Task, own_spec: ServiceSpec) -> float | None:
    """Return the delay for a task. It is the service's current one, because changing the delay replaces no task."""
    service = view.service(task.service_id)
    return get_replace_after_s(own_spec if service is None else service.spec, view.cluster)


def list_tasks_to_orphan(view: StoreView, node_id: NodeId, now: Instant) -> list[Task]:
    """Return the tasks to orphan on a node that has been DOWN for a day. Tasks are excluded if their service is
    configured to wait longer for the node, or if they have lease terms. Such a task may run until its lease expires or
    its node is fenced.
    """
    return [
        task
        for task in view.tasks_of_node(node_id)
        if task.is_on_node and task.lease is None and not _has_longer_grace_period(view, task, now)
    ]


def _has_longer_grace_period(view: StoreView, task: Task, now: Instant) -> bool:
    service, node = view.service(task.service_id), view.node(task.node_id)
    if service is None or node is None:
        return False
    after_s = get_replace_after_s(service.spec, view.cluster)
    return after_s is not None and after_s > ORPHAN_AFTER_S and now < node.status.since + after_s
