"""Declares the conditions of services whose replicas keep each other's data. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.reports.conditions import Check, Level
from swarm.model.states import ACTIVE_UPDATE_STATES
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.conditions.rules import RECOVERY_HOLD_S, Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.members.quorum import count_majority, list_members

MEMBERS_UNREADY, MAJORITY_LOST = "members-unready", "majority-lost"
UNREADY_GRACE_S = 300.0
"""Seconds for which a member must be unready. A reboot takes less."""
MAJORITY_GRACE_S = 60.0
"""Seconds for which the majority must be lost. An election takes less."""


@condition(MEMBERS_UNREADY, SERVICE, Check.SERVICE, alert=Feature.MEMBERS)
def assess_members(view: StoreView, service: Service, now: Instant) -> Evaluation:
    """Report a service with `x-members` that has a member that is not ready."""
    members = list_members(view, service) if service.spec.members is not None else []
    unready = [member for member in members if not member.is_ready]
    if not unready or service.spec.members is None:
        return Healthy("all members are ready", RECOVERY_HOLD_S)
    is_updating = service.update_status is not None and service.update_status.state in ACTIVE_UPDATE_STATES
    problems = "; ".join(f"{member.name} {member.problem}" for member in unready)
    return Problem(
        Level.NOTICE if is_updating and len(unready) == 1 else Level.WARNING,
        f"{len(members) - len(unready)} of {len(members)} members ready",
        f"service {service.spec.name} has {len(members) - len(unready)} of {len(members)} members ready: {problems}",
        nodes=[member.task.node_id for member in unready if member.task is not None and member.task.node_id],
        grace_s=UNREADY_GRACE_S,
    )


@condition(MAJORITY_LOST, SERVICE, Check.SERVICE, alert=Feature.MEMBERS)
def assess_majority(view: StoreView, service: Service, now: Instant) -> Evaluation:
    """Report a service with `x-members` that has worked, and no longer has a majority of ready members."""
    members = list_members(view, service) if service.spec.members is not None else []
    ready = sum(member.is_ready for member in members)
    has_worked = members and any(task.status.was_ready for task in view.tasks_of_service(service.id))
    if not has_worked or ready >= count_majority(service):
        return Healthy("a majority of the members is ready", RECOVERY_HOLD_S)
    text = f"service {service.spec.name} needs {count_majority(service)} ready members to work, and has {ready}"
    return Problem(Level.ERROR, "no majority", text, grace_s=MAJORITY_GRACE_S)


@condition("members-together", SERVICE, Check.SERVICE)
def assess_member_placement(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report a node with so many members of one service that the others are no majority."""
    members = list_members(view, service) if service.spec.members is not None else []
    counts = Counter(member.task.node_id for member in members if member.task is not None and member.task.node_id)
    for node_id, number in counts.most_common(1):
        if number > 1 and len(members) - number < count_majority(service):
            text = (
                f"service {service.spec.name} would not survive the loss of {format_node_name(view, node_id)}, which has "
                f"{number} of its {len(members)} members; move a member's volume with `swarm volume move`"
            )
            yield Problem(Level.WARNING, "members together", text, nodes=[node_id])
