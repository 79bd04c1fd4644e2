"""Decides how the cluster treats a node that `swarm node reboot` has announced with the label `swarm.reboot`. Pure.

Such a node is not lost, however long it stays away, so nothing that has data on it gives that data up:

- Its volumes do not fail over to a copy.
- Its tasks with node-local state start again only there.
- While it is also paused, its other replicated tasks move away, as in a drain. The volumes stay.

Fencing the node, or removing the label, ends all of this. A label is used because it needs no new stored field, so it
also works while an upgrade holds the cluster at an older protocol version.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.objects import Node, Task
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.states import Availability, NodeState, RestartCondition
from swarm.model.store.view import StoreView
from swarm.plan.nodes.reboot_marks import REBOOT_LABEL as REBOOT_LABEL
from swarm.plan.nodes.reboot_marks import RebootMark as RebootMark
from swarm.plan.nodes.reboot_marks import find_reboot_mark as find_reboot_mark
from swarm.plan.nodes.reboot_marks import is_rebooting as is_rebooting
from swarm.plan.volumes.local_state import list_local_state, list_loopback_ports
from swarm.plan.volumes.placement import has_task_ever_run
from swarm.plan.volumes.ties import NodeTie


def is_preparing_reboot(node: Node) -> bool:
    """Return True if the tasks that can leave the node should do so now."""
    return node.spec.availability is Availability.PAUSE and node.status.state is NodeState.READY and is_rebooting(node)


def can_leave_before_reboot(spec: ServiceSpec, task: Task | None = None) -> bool:
    """Return True if a task with this spec loses nothing by moving to another node."""
    return (
        isinstance(spec.mode, Replicated)
        and spec.task.restart.condition is not RestartCondition.NONE
        and spec.members is None
        and not list_local_state(spec, task)
        and not list_loopback_ports(spec)
    )


def find_awaited_node(view: StoreView, spec: ServiceSpec, task: Task, ties: Sequence[NodeTie]) -> Node | None:
    """Return the rebooting node for which a pending task must wait because its data is there, or None.

    A drain or a constraint that excludes the node is the operator's decision to leave it.
    """
    history = view.slots_of_service(task.service_id).get(task.slot, ())
    last = next(filter(has_task_ever_run, reversed(list(history))), None)
    if ties:
        node = view.node(ties[0].node_id)
    elif last is not None and isinstance(spec.mode, Replicated) and list_local_state(spec, last):
        node = view.node(last.node_id)  # a split volume has no tie, and would let the task use another node's part
    else:
        return None
    if node is None or not is_rebooting(node) or node.spec.availability is Availability.DRAIN:
        return None
    return node if satisfies_constraints(node, spec.task.placement.constraints) else None


def format_reboot_advice(name: str) -> str:
    """Return what to do about something that waits for a rebooting node."""
    return f"wait for {name} to reboot; if it is powered off and will not return, run `swarm node fence {name}`"
