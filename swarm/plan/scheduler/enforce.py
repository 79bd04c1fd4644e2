"""Implements the constraint enforcer, which rejects tasks that no longer fit their node so that the orchestrators
replace them.

A task is checked against its service's current constraints and its own reservations. If a node's resources have shrunk,
its oldest tasks stay and the newest are rejected, so every leader rejects the same ones. Only ACTIVE nodes are checked:
a paused node keeps its tasks, and the orchestrators empty a drained one. The desired state of a task is left unchanged,
unless it is an at-most-one task.

A task that has started is rejected for a lack of memory or CPU only if another node can run its replacement. A
reservation is an estimate, so the task may work well with what is left.

Scheduling can race with a change to the node, so that a task is placed based on the node's old state. Tasks that arrive
on a recently changed node are therefore checked as well.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.changes import Advance, Kind, Transaction
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Task
from swarm.model.placement import generic_resources
from swarm.model.placement.constraints import ConstraintError, compile_constraints
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import NO_RESOURCES, ServiceSpec
from swarm.model.states import Availability, TaskState
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size
from swarm.plan.base import Plan
from swarm.plan.formatting import format_cores
from swarm.plan.members.quorum import RECHECK_S, build_stop_guard, find_stop_obstacle
from swarm.plan.nodes.leases import get_strictest_spec
from swarm.plan.nodes.runtimes import waits_indefinitely
from swarm.plan.quarantine import working_on
from swarm.plan.scheduler.by_tie import find_tie_strength
from swarm.plan.scheduler.filters import has_scheduling_change
from swarm.plan.scheduler.vacancies import Vacancies
from swarm.plan.volumes.ties import TieStrength

REJECTION_MESSAGE = "rejected by the constraint enforcer"
PLACEMENT_RACE_WINDOW_S = 60.0
"""The maximum time, in seconds, between a change to a node and the commit or rejection of a placement that was planned
before that change.
"""
UNSET_DEADLINE = Instant(math.inf)
"""A placeholder deadline for a newly changed node. `plan` replaces it with the real deadline, because only `plan` knows
the current time.
"""


@define
class EnforcerMemory:
    """The state that the constraint enforcer keeps between calls."""

    changed: dict[str, Instant] = field(factory=dict)
    """A mapping from the ID of each recently changed node to a deadline. Until the deadline, the node may still receive
    tasks that were scheduled based on its old state.
    """
    aside: frozenset[str] = frozenset()
    """The IDs of the services and nodes that are quarantined because they caused the enforcer to crash. They are no
    longer checked.
    """


class ConstraintEnforcer:
    """The `enforce` planner, which rejects tasks that no longer fit their node. Its keys are node IDs."""

    name = "enforce"
    slice_keys = 50
    """The maximum number of nodes processed per `plan` call. With 100 tasks per node, this takes about 5 ms."""

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[EnforcerMemory, Iterable[str]]:
        """Return the initial memory and keys, so that every node is checked."""
        return EnforcerMemory(aside=frozenset(quarantined_ids)), [node.id for node in view.nodes()]

    def dirty(self, event: Event, memory: EnforcerMemory) -> Iterable[str]:
        """Return the IDs of the nodes to recheck after this event.

        A node is rechecked when it changes in a way that affects constraints or reservations, and when it receives a
        task soon after such a change.
        """
        before, after, changed = event.before, event.after, memory.changed
        if event.kind is Kind.TASK:
            if changed and isinstance(after, Task) and after.node_id in changed and _is_newly_assigned(before, after):
                return (after.node_id,)
        elif event.kind is Kind.NODE and isinstance(after, Node):
            assert before is None or isinstance(before, Node)
            if before is None or has_scheduling_change(before, after):
                changed[after.id] = UNSET_DEADLINE
                return (after.id,)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: EnforcerMemory, now: Instant, ids: IdGenerator
    ) -> Plan[EnforcerMemory]:
        """Reject the tasks that no longer fit these nodes, each in its own transaction."""
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        vacancies = Vacancies(view)
        for key in keys:
            node = None if key in memory.aside else view.node(NodeId(key))
            if node is not None and node.spec.availability is Availability.ACTIVE:
                with working_on(key):
                    unfit = find_unfit_tasks(node, view, memory.aside, vacancies)
                for task, error in unfit:
                    if find_stop_obstacle(view, task, now):
                        wake[key] = Instant(now + RECHECK_S)
                        continue
                    rejection = make_rejection(task, error, now, get_strictest_spec(view, task))
                    groups.append((rejection, *build_stop_guard(view, task)))
            if key in memory.changed:
                until = memory.changed[key] = min(memory.changed[key], Instant(now + PLACEMENT_RACE_WINDOW_S))
                if until <= now:
                    del memory.changed[key]
                else:
                    wake[key] = min(until, wake.get(key, until))
        return Plan(memory=memory, groups=tuple(groups), wake=wake)


def find_unfit_tasks(
    node: Node, view: StoreView, quarantined_ids: Collection[str] = (), vacancies: Vacancies | None = None
) -> list[tuple[Task, str]]:
    """Return the tasks that no longer fit the node, oldest first, each with an error message."""
    # Most tasks can run on any node. This is determined once per revision.
    asks: dict[tuple[str, int, bool], bool] = {}
    judged: list[Task] = []
    for task in view.tasks_of_node(node.id):
        revision = task.service_id, task.revision, task.one_off is None
        if revision not in asks:
            asks[revision] = task.service_id not in quarantined_ids and _has_node_requirements(task, view)
        if asks[revision] and _is_subject_to_enforcement(task):
            judged.append(task)
    # Tasks of the same age are ordered by id, so that every leader gets the same order.
    tasks = sorted(judged, key=_get_creation_order)
    remaining, vacancies = _RemainingResources(node), vacancies or Vacancies(view)
    unfit: list[tuple[Task, str]] = []
    for task in tasks:
        spec = view.spec_of(task)
        if spec is None:
            continue
        with working_on(task.service_id):
            error = _describe_unmet_constraints(task, spec, node, view)
            if not error and task.status.state >= TaskState.ASSIGNED:
                shortage = remaining.describe_shortage(spec)
                is_evicted = shortage and _can_eviction_help(view, vacancies, task, spec)
                error = shortage if is_evicted else remaining.reserve(task, spec)
        if error:
            unfit.append((task, error))
    return unfit


def _can_eviction_help(view: StoreView, vacancies: Vacancies, task: Task, spec: ServiceSpec) -> bool:
    """Return True if the task has not started, or if another node can run its replacement.

    In the second case, the replacement's capacity is claimed in `vacancies`, so that no other task counts on it.
    """
    if task.status.state < TaskState.STARTING:
        return True
    service = view.service(task.service_id)
    if service is None or task.one_off is not None or waits_indefinitely(spec):
        return False
    return vacancies.claim_elsewhere(service, task)


def _has_node_requirements(task: Task, view: StoreView) -> bool:
    """Return True if the task has constraints or reservations that some node could fail to meet."""
    spec = view.spec_of(task)
    if spec is None:
        return False
    return bool(_get_constraints(task, spec, view)) or spec.task.resources.reservations != NO_RESOURCES


def _get_constraints(task: Task, spec: ServiceSpec, view: StoreView) -> tuple[str, ...]:
    """Return the constraints that apply to a task with the spec `spec`.

    A replica follows its service's current constraints. A one-off task is not affected by updates.
    """
    service = view.service(task.service_id) if task.one_off is None else None
    return (service.spec if service is not None else spec).task.placement.constraints


def _is_newly_assigned(old_task: object, new_task: Task) -> bool:
    """Return True if this event assigned the task to its node."""
    was_there = isinstance(old_task, Task) and old_task.status.state >= TaskState.ASSIGNED
    return new_task.status.state is TaskState.ASSIGNED and not was_there


def _is_subject_to_enforcement(task: Task) -> bool:
    return TaskState.ASSIGNED <= task.desired <= TaskState.COMPLETE and task.status.state < TaskState.COMPLETE


def _get_creation_order(task: Task) -> tuple[float, str]:
    return task.created_at, task.id


def _describe_unmet_constraints(task: Task, spec: ServiceSpec, node: Node, view: StoreView) -> str:
    constraints = _get_constraints(task, spec, view)
    if not constraints:
        return ""
    try:
        failing = compile_constraints(constraints).find_unsatisfied_constraints(node)
    except ConstraintError:
        # A malformed constraint is no reason to stop a running task. The scheduler reports it for pending tasks.
        return ""
    # A database keeps running if no other node has its data, because its replacement could not be placed.
    if not failing or (task.is_up and find_tie_strength(view, task) is TieStrength.REQUIRED):
        return ""
    return "the node no longer meets these constraints: " + ", ".join(constraint.text for constraint in failing)


class _RemainingResources:
    """A node's resources minus the reservations of the tasks examined so far."""

    def __init__(self, node: Node) -> None:
        total = node.description.resources
        self._is_known = bool(total.nano_cpus or total.memory_bytes)
        """Whether the node's resources are known. False on a newly started node until its engine has reported them."""
        self._nano_cpus = total.nano_cpus
        self._memory_bytes = total.memory_bytes
        self._generic = generic_resources.compute_free_resources(total.generic, {}, {})

    def describe_shortage(self, spec: ServiceSpec) -> str:
        """Return a description of the memory or CPU that is missing for a task, or an empty string."""
        if not self._is_known:
            return ""
        reservations = spec.task.resources.reservations
        if reservations.memory_bytes > max(0, self._memory_bytes):
            free = format_size(max(0, self._memory_bytes))
            return (
                f"the node no longer has the {format_size(reservations.memory_bytes)} of memory that the task "
                f"reserves; only {free} left"
            )
        if reservations.nano_cpus > max(0, self._nano_cpus):
            free = format_cores(max(0, self._nano_cpus))
            return (
                f"the node no longer has the {format_cores(reservations.nano_cpus)} CPU that the task reserves; only "
                f"{free} left"
            )
        return ""

    def reserve(self, task: Task, spec: ServiceSpec) -> str:
        """Subtract a task's reservations and return an empty string.

        If one of its generic resources is gone, subtract nothing and return a description of what is missing.
        """
        if not self._is_known:
            return ""
        reservations = spec.task.resources.reservations
        missing = generic_resources.deduct_claims_or_find_missing(task.generic, self._generic)
        if missing is not None:
            return f"the node no longer has the {generic_resources.to_text((missing,))} that was allocated to the task"
        self._memory_bytes -= reservations.memory_bytes
        self._nano_cpus -= reservations.nano_cpus
        return ""


def make_rejection(task: Task, error: str, now: Instant, spec: ServiceSpec | None) -> Advance:
    """Return the change that rejects a task that no longer fits its node."""
    if spec is not None and spec.at_most_one:  # its replacement must wait until it has really stopped
        return Advance(task.id, desired=TaskState.SHUTDOWN, reason=TaskReason(ReasonCode.CONSTRAINT, error))
    status = evolve(
        task.status, state=TaskState.REJECTED, at=now, applied_at=now, message=REJECTION_MESSAGE, error=error
    )
    return Advance(task.id, status=status, reason=TaskReason(ReasonCode.CONSTRAINT, error))
