"""Decides how long a service's only replica waits for a lost node that has its files. Pure.

Starting elsewhere begins a second history of the files, which nothing can merge, whereas most losses are a reboot or a
short cut of the network. A database waits indefinitely (`ties.py`). Other files may be as unimportant as a log, so their
wait has a limit.

The scheduler enforces the hold, because every way to replace a task ends there. The old task is kept meanwhile, so a node
that returns in time continues without a restart.
"""

from __future__ import annotations

from swarm.model.ids import Instant
from swarm.model.objects import Node, Task
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.specs import ServiceSpec
from swarm.model.states import Availability, NodeState
from swarm.model.store.view import StoreView
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.ties import NodeTie, TieStrength

FILE_HOLD_S = 300.0
"""Seconds for which files hold a replica. A server usually reboots in less time."""


def can_hold(view: StoreView, tie: NodeTie, task: Task) -> bool:
    """Return whether the tie would make the task's slot wait for its node if the node were lost.

    A service opts out by setting `--replace-after` to less than `FILE_HOLD_S`. The cluster-wide setting is ignored,
    because it says nothing about the importance of one service's files.
    """
    service = view.service(task.service_id)
    delay_s = None if service is None else service.spec.replace_after_s
    return tie.strength is TieStrength.WHILE_AVAILABLE and (delay_s is None or delay_s >= FILE_HOLD_S)


def compute_hold_end(
    view: StoreView, spec: ServiceSpec, task: Task, tie: NodeTie, node: Node, *, is_impaired: bool
) -> Instant | None:
    """Return the time until which a pending task waits for the tie's node. Return None if the node is neither lost nor
    impaired, or if the user has ruled it out. Only stored times are used, so every leader gets the same result.

    A node is impaired if it no longer offers something that the slot has used there, such as its engine.
    """
    if (
        not can_hold(view, tie, task)
        or is_fenced(node)
        or node.spec.availability is Availability.DRAIN
        or not satisfies_constraints(node, spec.task.placement.constraints)
    ):
        return None
    if node.status.state is not NodeState.READY:
        return Instant(node.status.since + FILE_HOLD_S)
    if is_impaired:
        # The store does not record when the node became impaired, so estimate that time. After a boot, an engine or
        # driver may start later than the daemon.
        return Instant(max(node.status.since, task.created_at) + FILE_HOLD_S)
    return None
