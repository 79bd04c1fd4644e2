"""Declares the condition of an at-most-one service that waits for an operator to fence a node. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import Instant
from swarm.model.objects import UNLIMITED_LEASE_S, Service
from swarm.model.reports.conditions import Check, Level
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.conditions.rules import Problem, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.lease_terms import choose_lease_duration_s
from swarm.plan.nodes.leases import needs_fencing


@condition("fence-needed", SERVICE, Check.SERVICE)
def assess_unfenced_tasks(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report an at-most-one task that should be stopped or replaced, but may run for good on a node that is down."""
    one_off_tasks = (task for task in view.one_off_tasks_of(service.id) if not task.is_verification)
    for task in filter(needs_fencing, (*view.tasks_of_service(service.id), *one_off_tasks)):
        node = view.node(task.node_id)
        if node is None or node.status.state is not NodeState.DOWN:
            continue
        if not task.is_live or choose_lease_duration_s(view, task, service.spec) < UNLIMITED_LEASE_S:
            name = format_node_name(view, node.id)
            text = (
                f"service {service.spec.name} may still be running on {name}, which is down; "
                f"bring {name} back, or make sure that it is powered off and then fence it"
            )
            yield Problem(Level.ERROR, "needs fencing", text, f"swarm node fence {quote_for_shell(name)}")
            return
