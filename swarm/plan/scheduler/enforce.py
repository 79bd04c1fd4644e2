"""The constraint enforcer: rejects tasks that no longer fit their node, so that the orchestrators replace them.

A task is checked against its service's present constraints and its own reservations. When a node's resources have
shrunk, its oldest tasks keep their place and the newest give way, so every leader rejects the same ones. Only ACTIVE
nodes are checked: a paused node keeps its tasks, and the orchestrators empty a drained one. The desired state of tasks
stays as it is.

A task that was placed while its node changed was planned for the node's old state. So tasks that arrive on a recently
changed node are checked as well.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.changes import Advance, Group, Kind
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId
from swarm.model.objects import Node, Task
from swarm.model.placement import generic_resources
from swarm.model.placement.constraints import ConstraintError, matcher
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import NO_RESOURCES, ServiceSpec
from swarm.model.states import Availability, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.formatting import cores, size
from swarm.plan.nodes.leases import strictest_spec
from swarm.plan.quarantine import about
from swarm.plan.scheduler.filters import is_offer_changed

MESSAGE = "rejected by the constraint enforcer"
LATE_S = 60.0
"""Seconds within which a placement that was planned before its node changed is either committed or given up."""
JUST_NOW = Instant(math.inf)
"""Marks a change that `plan` has not seen yet, since only `plan` knows the time."""


@define
class Watched:
    """The enforcer's memory."""

    changed: dict[str, Instant] = field(factory=dict)
    """Id of each recently changed node, and until when tasks may arrive that were planned for its old state."""
    aside: frozenset[str] = frozenset()
    """Services and nodes that the enforcer has failed on; they are not checked."""


class ConstraintEnforcer:
    """The planner `enforce`. Its keys are node ids."""

    name = "enforce"
    slice_keys = 50
    """Nodes per plan: with 100 tasks each, about 5 ms."""

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Watched, Iterable[str]]:
        """Start with every node."""
        return Watched(aside=frozenset(aside)), [node.id for node in view.nodes()]

    def dirty(self, event: Event, memory: Watched) -> Iterable[str]:
        """A node that changed in a way that constraints or reservations can see, or to which a task came soon after."""
        before, after, changed = event.before, event.after, memory.changed
        if event.kind is Kind.TASK:
            if changed and isinstance(after, Task) and after.node_id in changed and _has_come(before, after):
                return (after.node_id,)
        elif event.kind is Kind.NODE and isinstance(after, Node):
            assert before is None or isinstance(before, Node)
            if before is None or is_offer_changed(before, after):
                changed[after.id] = JUST_NOW
                return (after.id,)
        return ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Watched, now: Instant, ids: Ids) -> Plan[Watched]:
        """Reject the tasks that no longer fit on these nodes, each in its own group."""
        groups: list[Group] = []
        wake: dict[str, Instant] = {}
        for key in keys:
            node = None if key in memory.aside else view.node(NodeId(key))
            if node is not None and node.spec.availability is Availability.ACTIVE:
                with about(key):
                    found = misfits(node, view, memory.aside)
                groups += [(rejection(task, error, now, strictest_spec(view, task)),) for task, error in found]
            if key in memory.changed:
                until = memory.changed[key] = min(memory.changed[key], Instant(now + LATE_S))
                if until <= now:
                    del memory.changed[key]
                else:
                    wake[key] = until
        return Plan(memory=memory, groups=tuple(groups), wake=wake)


def misfits(node: Node, view: StoreView, aside: Collection[str] = ()) -> list[tuple[Task, str]]:
    """The node's tasks that no longer fit it, oldest first, each with the reason in words."""
    # Most tasks suit any node. Whether one does is looked up once for its revision.
    asks: dict[tuple[str, int], bool] = {}
    judged: list[Task] = []
    for task in view.tasks_of_node(node.id):
        revision = task.service_id, task.revision
        if revision not in asks:
            asks[revision] = task.service_id not in aside and _asks_for_something(task, view)
        if asks[revision] and _is_judged(task):
            judged.append(task)
    # Tasks of the same age are ordered by id, so that every leader gets the same order.
    tasks = sorted(judged, key=_age)
    room = _Room(node)
    found: list[tuple[Task, str]] = []
    for task in tasks:
        spec = view.spec_of(task)
        if spec is None:
            continue
        with about(task.service_id):
            error = _unmet_constraints(task, spec, node, view)
            if not error and task.status.state >= TaskState.ASSIGNED:
                error = room.take(task, spec)
        if error:
            found.append((task, error))
    return found


def _asks_for_something(task: Task, view: StoreView) -> bool:
    """Whether there are nodes that tasks of this revision do not suit."""
    spec, service = view.spec_of(task), view.service(task.service_id)
    if spec is None:
        return False
    placement = (service.spec if service is not None else spec).task.placement
    return bool(placement.constraints) or spec.task.resources.reservations != NO_RESOURCES


def _has_come(before: object, after: Task) -> bool:
    """Whether this event assigned the task to its node."""
    was_there = isinstance(before, Task) and before.status.state >= TaskState.ASSIGNED
    return after.status.state is TaskState.ASSIGNED and not was_there


def _is_judged(task: Task) -> bool:
    return TaskState.ASSIGNED <= task.desired <= TaskState.COMPLETE and task.status.state < TaskState.COMPLETE


def _age(task: Task) -> tuple[float, str]:
    return task.created_at, task.id


def _unmet_constraints(task: Task, spec: ServiceSpec, node: Node, view: StoreView) -> str:
    service = view.service(task.service_id)
    placement = (service.spec if service is not None else spec).task.placement
    if not placement.constraints:
        return ""
    try:
        failing = matcher(placement.constraints).failing(node)
    except ConstraintError:
        # An unreadable constraint is no reason to stop a running task; the scheduler reports it for waiting ones.
        return ""
    if not failing:
        return ""
    return "the node no longer meets " + ", ".join(constraint.text for constraint in failing)


class _Room:
    """A node's resources, less those of the tasks examined so far."""

    def __init__(self, node: Node) -> None:
        present = node.description.resources
        self._is_known = bool(present.nano_cpus or present.memory_bytes)
        """False on a node that has just started, before its engine has reported the machine's resources."""
        self._nano_cpus = present.nano_cpus
        self._memory_bytes = present.memory_bytes
        self._generic = generic_resources.free(present.generic, {}, {})

    def take(self, task: Task, spec: ServiceSpec) -> str:
        """Subtract a task's reservations.

        If they no longer fit, subtract nothing and return what is missing, in words.
        """
        if not self._is_known:
            return ""
        wanted = spec.task.resources.reservations
        if wanted.memory_bytes > max(0, self._memory_bytes):
            left = size(max(0, self._memory_bytes))
            return f"the node no longer has the {size(wanted.memory_bytes)} of memory it reserves, {left} are left"
        if wanted.nano_cpus > max(0, self._nano_cpus):
            left = cores(max(0, self._nano_cpus))
            return f"the node no longer has the {cores(wanted.nano_cpus)} CPU it reserves, {left} are left"
        missing = generic_resources.lost(task.generic, self._generic)
        if missing is not None:
            return f"the node no longer has the {generic_resources.to_text((missing,))} that was claimed for it"
        self._memory_bytes -= wanted.memory_bytes
        self._nano_cpus -= wanted.nano_cpus
        return ""


def rejection(task: Task, error: str, now: Instant, spec: ServiceSpec | None) -> Advance:
    """The change that gives up a task which does not fit its node."""
    if spec is not None and spec.at_most_one:  # its successor waits until it has stopped
        return Advance(task.id, desired=TaskState.SHUTDOWN, reason=Reason(ReasonCode.CONSTRAINT, error))
    status = evolve(task.status, state=TaskState.REJECTED, at=now, applied_at=now, message=MESSAGE, error=error)
    return Advance(task.id, status=status, reason=Reason(ReasonCode.CONSTRAINT, error))
