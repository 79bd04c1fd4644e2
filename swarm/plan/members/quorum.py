"""Decides which members of a service are ready, and whether one may be stopped. Pure.

The invariant: **a working member is stopped voluntarily only while all other members are ready.** Every voluntary stop
is checked with `find_stop_obstacle`, and committed together with `build_stop_guard`. If two planners pass the check at
the same time, the store then refuses the second stop.

A member that does not work may always be stopped, so that it can be repaired. However, stopping the leader makes all
members unready during the election. A member therefore counts as working until it has been unready for a minute.

A planner that has to wait repeats the check after `RECHECK_S`. That is cheap for a handful of members, and no event
can be missed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import count

from swarm.classes import frozen
from swarm.model.canonical_form import can_keep_tasks
from swarm.model.changes import Update
from swarm.model.ids import Instant, NodeId, Slot
from swarm.model.objects import Service, Task
from swarm.model.readiness import MemberObstacle
from swarm.model.specs import Replicated
from swarm.model.specs.services import MEMBERS_MIN
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import format_list
from swarm.plan.nodes.reboot_marks import REBOOT_LABEL, is_rebooting

RECHECK_S = 2.0
REPORT_GRACE_S = 10.0
"""Seconds that a node has after its return to report what became of its members. Until then, their status may be stale."""


@frozen
class Member:
    """One slot of a service with `members`."""

    slot: Slot
    name: str
    task: Task | None
    """The slot's most advanced task."""
    problem: str
    """Why the member is not ready, as a phrase that follows its name, or an empty string. It has no program's output."""

    @property
    def is_ready(self) -> bool:
        return not self.problem


def is_member_ready(view: StoreView, task: Task) -> bool:
    """Return True if the task is ready, and its node can confirm that."""
    return not _describe_problem(view, task)


def list_members(view: StoreView, service: Service) -> list[Member]:
    """Return the service's members by slot, including those that have no task and those that are being removed."""
    members: dict[Slot, Member] = {}
    for slot, tasks in view.slots_of_service(service.id).items():
        current = [it for it in tasks if it.is_live or (it.is_on_node and _is_node_ready(view, it.node_id))]
        if task := max(current, key=lambda it: (is_member_ready(view, it), it.is_live, it.is_up), default=None):
            members[slot] = Member(slot, f"{service.spec.name}.{slot}", task, _describe_problem(view, task))
    free = (Slot(number) for number in count(1) if number not in members)
    while len(members) < count_desired_members(service):
        slot = next(free)
        members[slot] = Member(slot, f"{service.spec.name}.{slot}", None, "has no task")
    return [members[slot] for slot in sorted(members)]


def count_desired_members(service: Service) -> int:
    return service.spec.mode.replicas if isinstance(service.spec.mode, Replicated) else 0


def count_majority(service: Service) -> int:
    """Return the number of ready members with which the service works."""
    return count_desired_members(service) // 2 + 1


def _is_node_ready(view: StoreView, node_id: NodeId) -> bool:
    node = view.node(node_id)
    return node is not None and node.status.state is NodeState.READY


def _describe_problem(view: StoreView, task: Task) -> str:
    node, spec = view.node(task.node_id), view.spec_of(task)
    if node is None:
        return "is waiting for a node"
    if node.status.state is not NodeState.READY:
        return f"is on {format_node_name(view, node.id)}, which does not respond"
    if not task.is_live or (task.status.is_withdrawn and not task.status.is_unhealthy):
        return "is stopping"
    if not task.is_up:
        return "is starting" if task.status.state < TaskState.RUNNING else "has exited"
    if spec is not None and spec.task.runtime_kind in (*node.description.silent, *node.description.stalled):
        return f"is on {format_node_name(view, node.id)}, whose Docker Engine does not respond"
    return "is unhealthy" if task.status.is_unhealthy else "is not ready" if task.status.is_unready else ""


def describe_unreliability(view: StoreView, member: Member, now: Instant) -> str:
    """Return why a member is not ready, is about to stop, or may have a stale status. Otherwise return an empty string."""
    task = member.task
    if task is None or member.problem or (node := view.node(task.node_id)) is None:
        return f"{member.name} {member.problem}"
    name = format_node_name(view, node.id)
    if is_rebooting(node):
        return f"{member.name} is on {name}, which is being rebooted (it has the label {REBOOT_LABEL})"
    if task.status.applied_at < node.status.since and abs(now - node.status.since) < REPORT_GRACE_S:
        return f"{member.name} is on {name}, which has just returned"
    return ""


def is_member_task(view: StoreView, service: Service, task: Task) -> bool:
    """Return True if the task's service has `members`, or the task is outdated and ran while the service had them.

    A change that removes `members`, such as a rollback, therefore also replaces the members one at a time.
    """
    if service.spec.members is not None:
        return True
    was_member = any(it.spec.members is not None and it.number >= task.revision for it in view.revisions_of(service.id))
    return was_member and not can_keep_tasks(view.spec_of(task) or service.spec, service.spec)


def is_working_member(view: StoreView, task: Task) -> bool:
    """Return True if the task is a healthy member that is ready or was a moment ago, even if its node does not respond."""
    service, member = view.service(task.service_id), task.status.member
    if service is None or task.one_off is not None or view.node(task.node_id) is None:
        return False
    is_overdue = task.is_unreachable or (member is not None and member.is_overdue)
    return task.is_healthy and task.status.was_ready and not is_overdue and is_member_task(view, service, task)


def _list_other_members(view: StoreView, task: Task) -> list[Member]:
    """Return the members that must be ready before the task stops."""
    service, node = view.service(task.service_id), view.node(task.node_id)
    if service is None or node is None or not is_working_member(view, task) or not count_desired_members(service):
        return []
    if node.spec.stops_members and node.spec.availability is Availability.DRAIN:
        return []
    if any(it is not task and is_member_ready(view, it) for it in view.slots_of_service(service.id).get(task.slot, ())):
        return []  # the slot has two tasks, as after the return of a lost node
    members = list_members(view, service)
    surplus = [it.slot for it in members[count_desired_members(service) :]]
    if task.slot in surplus:  # two lost members that are both being removed must not wait for each other
        members = [
            it for it in members if it.slot not in surplus or (it.task and _is_node_ready(view, it.task.node_id))
        ]
    if _is_from_before_members(view, task):  # the new members may need this one's new version in order to start
        slots = view.slots_of_service(service.id)
        members = [it for it in members if any(other.status.was_ready for other in slots.get(it.slot, ()))]
    return [member for member in members if member.slot != task.slot]


def _is_from_before_members(view: StoreView, task: Task) -> bool:
    """Return True if the task's revision has no `members` and fewer than `MEMBERS_MIN` replicas."""
    spec = view.spec_of(task)
    return (
        spec is not None
        and spec.members is None
        and isinstance(spec.mode, Replicated)
        and spec.mode.replicas < MEMBERS_MIN
    )


def find_stop_obstacle(view: StoreView, task: Task, now: Instant) -> str:
    """Return why a task must not be stopped voluntarily now, or an empty string. Only members have obstacles."""
    reasons = (describe_unreliability(view, member, now) for member in _list_other_members(view, task))
    return "; ".join(filter(None, reasons))


def build_stop_guard(view: StoreView, task: Task) -> tuple[Update, ...]:
    """Return the changes that make the store refuse the task's stop if another member has changed in the meantime."""
    return tuple([Update(member.task) for member in _list_other_members(view, task) if member.task is not None])


def describe_stop_wait(obstacle: str) -> str:
    """Return the status text of an update, a move or a drain that waits because of this obstacle."""
    return f"members stop one at a time, and {obstacle}"


def list_node_obstacles(view: StoreView, node_ids: Collection[NodeId], now: Instant) -> Iterator[MemberObstacle]:
    """Yield the reasons not to stop all members on these nodes at once, as a reboot or a drill does."""
    working = [it for id in sorted(node_ids) for it in view.tasks_of_node(id) if is_working_member(view, it)]
    for service in filter(None, map(view.service, sorted({task.service_id for task in working}))):
        name, tasks = service.spec.name, [task for task in working if task.service_id == service.id]
        if len(slots := sorted({task.slot for task in tasks})) > 1:
            yield MemberObstacle(name, f"{_format_members(name, slots)} would stop together", is_lasting=True)
        elif obstacle := find_stop_obstacle(view, tasks[0], now):
            yield MemberObstacle(name, describe_stop_wait(obstacle))


def _format_members(service_name: str, slots: Iterable[Slot]) -> str:
    return "the members " + format_list([f"{service_name}.{slot}" for slot in slots])
