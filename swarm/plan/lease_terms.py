"""Chooses the duration of each at-most-one task's lease, and changes it safely. Pure.

**A lease keeps a task from running beside its replacement, so it needs to expire only just before the failover.** If no
other node could take the task without an operator's decision, the lease never expires. A wrong choice here can cost
availability, but never safety, which depends only on the stored terms (`nodes/leases.py`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from attrs import evolve

from swarm.model.changes import Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import UNLIMITED_LEASE_S, LeaseTerms, Node, Task, TaskLease
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.specs import ServiceSpec
from swarm.model.states import Availability
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_csi_mounts
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.nodes.grace_period import get_replace_after_s
from swarm.plan.nodes.leases import compute_lease_duration_s
from swarm.plan.volumes.directories import is_unmanaged_volume
from swarm.plan.volumes.file_holds import FILE_HOLD_S, can_hold
from swarm.plan.volumes.reboots import is_rebooting
from swarm.plan.volumes.replication import merge_replication_rules
from swarm.plan.volumes.ties import find_required_tie, list_task_ties
from swarm.plan.volumes.usage import find_used_group

VOLUME_FAILOVER_DELAY_S = 60.0
"""The failover delay of a task with a volume, if `--replace-after` is not set. Stopping a database costs more than
waiting out a short fault, and a failover to a copy also loses writes.
"""
FAULT_TOLERANT_MANAGERS_MIN = 3
"""The smallest number of managers that keep their quorum without one of them."""


def plan_lease_terms(view: StoreView, node_id: NodeId, enforced: Iterable[TaskLease]) -> list[Transaction]:
    """Return a transaction for each task whose stored terms are outdated.

    `enforced` has the node's leases, with the terms that the node reports to be in effect.
    """
    changes: list[Transaction] = []
    for lease, task, spec in _iter_tasks(view, node_id, enforced):
        terms = revise_terms(task.lease, choose_lease_duration_s(view, task, spec), lease.terms)
        if terms != task.lease:
            changes.append((Update(evolve(task, lease=terms)),))
    return changes


def list_granted_leases(view: StoreView, node_id: NodeId, requested: Iterable[TaskLease]) -> tuple[TaskLease, ...]:
    """Return the stored terms of the requested leases. A task that has been given up gets none."""
    return tuple(TaskLease(task.id, task.lease) for _, task, _ in _iter_tasks(view, node_id, requested))


def distrust_restored_terms(view: StoreView) -> Transaction:
    """Return the changes that make a restored cluster treat each lease as unlimited until its node confirms the terms.

    The node may have been granted a longer lease after the backup was taken.
    """
    return tuple(
        Update(evolve(task, lease=evolve(task.lease, outstanding_s=UNLIMITED_LEASE_S)))
        for task in view.tasks()
        if task.lease is not None and task.is_on_node
    )


def revise_terms(stored: LeaseTerms | None, duration_s: float, enforced: LeaseTerms | None) -> LeaseTerms:
    """Return the terms to store for a lease that should last `duration_s`.

    When a lease is shortened, `outstanding_s` keeps the longer duration until the node reports the new terms in
    `enforced`.
    """
    if stored is None:
        return LeaseTerms(duration_s, duration_s)
    if duration_s != stored.duration_s:
        return LeaseTerms(duration_s, max(duration_s, stored.outstanding_s), stored.serial + 1)
    # Compare the serial to reject a delayed report, and the duration because a restore can cause a serial to be reused.
    if enforced is not None and (enforced.serial, enforced.duration_s) == (stored.serial, duration_s):
        return evolve(stored, outstanding_s=duration_s)
    return stored


def choose_lease_duration_s(view: StoreView, task: Task, own_spec: ServiceSpec) -> float:
    """Return how long the task should keep running without a reply from the managers."""
    service = view.service(task.service_id)
    spec = own_spec if service is None else service.spec  # the replacement would have the current spec
    volumes = expand_volume_names(spec, task.service_id, task.slot)
    if (
        any(_waits_for_node(view, name, task.node_id) for name in volumes)
        or _is_needed_for_quorum(view, task.node_id)
        or not any(node.id != task.node_id and _is_candidate(node, spec) for node in view.nodes())
        or find_required_tie(view, task) is not None
    ):
        return UNLIMITED_LEASE_S
    delay_s = get_replace_after_s(spec, view.cluster)
    if delay_s is None:
        delay_s = VOLUME_FAILOVER_DELAY_S if volumes or find_csi_mounts(spec) else 0.0
    # A named volume fails over on its own schedule, and takes the task along.
    if not volumes and any(can_hold(view, tie, task) for tie in list_task_ties(view, task)):
        delay_s = max(delay_s, FILE_HOLD_S)
    return compute_lease_duration_s(delay_s)


def _waits_for_node(view: StoreView, name: str, node_id: NodeId) -> bool:
    """Return True if a volume's data is only on this node, and does not fail over by itself."""
    volume = view.volumes.get_by_name(name)
    if volume is None or volume.nodes != [node_id] or is_unmanaged_volume(volume):
        return False
    return merge_replication_rules(find_used_group(view, volume)).on_loss is not FailoverPolicy.COPY


def _is_needed_for_quorum(view: StoreView, node_id: NodeId) -> bool:
    """Return True if the node is a manager whose loss would cost the cluster its quorum."""
    node = view.node(node_id)
    if node is None or node.manager is None:
        return False
    managers = islice((it for it in view.nodes() if it.manager is not None), FAULT_TOLERANT_MANAGERS_MIN)
    return len(list(managers)) < FAULT_TOLERANT_MANAGERS_MIN


def _is_candidate(node: Node, spec: ServiceSpec) -> bool:
    """Return True if the node's availability and the service's constraints allow the service on the node.

    A node that is down, full or rebooting still counts, because it may become usable without an operator.
    """
    is_active = node.spec.availability is Availability.ACTIVE or is_rebooting(node)
    return is_active and satisfies_constraints(node, spec.task.placement.constraints)


def _iter_tasks(
    view: StoreView, node_id: NodeId, leases: Iterable[TaskLease]
) -> Iterator[tuple[TaskLease, Task, ServiceSpec]]:
    """Yield the leases that belong to the node's unfinished tasks, if the node and all managers support lease terms."""
    node = view.node(node_id)
    if (
        node is None
        or node.description.version < Feature.LEASE_TERMS
        or not view.versions.supports(Feature.LEASE_TERMS)
    ):
        return
    for lease in {it.task_id: it for it in leases}.values():
        task = view.task(lease.task_id)
        if task is None or task.node_id != node_id or not task.is_on_node:
            continue
        if (spec := view.spec_of(task)) is not None and spec.at_most_one:
            yield lease, task, spec
