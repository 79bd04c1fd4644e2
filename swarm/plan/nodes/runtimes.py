"""Orphans the tasks of a runtime that has stopped, such as a Docker Engine, so that they are replaced.

The node reports a runtime as stopped only if none of its tasks is known to run. A runtime that is slow, or whose tasks have
outlived it, has *stalled* instead (`plan/stalls.py`). The tasks of a stopped runtime get no more traffic once they are
orphaned, and their stops are considered done, so that updates, drains and removals can proceed. A global task, or one that
must not be restarted, waits for the runtime unless it was asked to stop.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.changes import Advance, Kind, Transaction
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Service, Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.specs import Global, GlobalJob, ServiceSpec
from swarm.model.states import NodeState, RestartCondition, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.nodes.grace_period import get_task_replace_after_s
from swarm.plan.quarantine import working_on

RUNTIME_GRACE_S = 10.0
"""Seconds for which a runtime may be stopped before its tasks are replaced, if `--replace-after` is not set."""


def format_unresponsive_runtime_note(kind: str, reason: str) -> str:
    """Format the note with which a node reports an unresponsive runtime."""
    return f"no {kind} {ReleasedPhrase.RUNTIME_UNRESPONSIVE}: {reason}"


@define
class RuntimesPlannerMemory:
    """The state that the `runtimes` planner keeps between calls."""

    since: dict[NodeId, dict[str, Instant]] = field(factory=dict)
    """The time at which this leader first learned that each runtime was unresponsive, keyed by node ID and runtime."""
    aside: frozenset[str] = frozenset()
    """The IDs of the services and nodes that are quarantined because they caused the planner to crash."""


class RuntimesPlanner:
    """The `runtimes` planner, which orphans the tasks of stopped runtimes. Its keys are node IDs."""

    name = "runtimes"
    slice_keys = 50
    """The maximum number of nodes processed per `plan` call. With 100 tasks per node, this takes about 5 ms."""

    def list_unresponsive_kinds(self, node: Node) -> tuple[str, ...]:
        """Return the node's runtime kinds whose tasks this planner handles."""
        return node.description.silent

    def start(
        self, view: StoreView, quarantined_ids: Collection[str] = ()
    ) -> tuple[RuntimesPlannerMemory, Iterable[str]]:
        """Return the initial memory and the IDs of all nodes that have an unresponsive runtime. Their grace periods
        start now.
        """
        return RuntimesPlannerMemory(aside=frozenset(quarantined_ids)), [
            node.id for node in view.nodes() if self.list_unresponsive_kinds(node)
        ]

    def dirty(self, event: Event, memory: RuntimesPlannerMemory) -> Iterable[str]:
        """Return the IDs of the nodes to replan after this event.

        A node is replanned when one of its runtimes stops or resumes responding. While a runtime is unresponsive, the
        node is also replanned when a task is assigned to it or is asked to stop, and when a delay may have changed.
        """
        before, after = event.before, event.after
        if event.kind is Kind.TASK:
            if (
                memory.since
                and isinstance(after, Task)
                and after.node_id in memory.since
                and _is_assignment_changed(before, after)
            ):
                return (after.node_id,)
        elif isinstance(after, Node) and (self.list_unresponsive_kinds(after) or after.id in memory.since):
            return (after.id,)
        elif event.kind is Kind.NODE and after is None:
            memory.since.pop(NodeId(event.object.id), None)
        elif event.kind is Kind.CLUSTER or _is_delay_changed(before, after):
            return tuple(memory.since)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: RuntimesPlannerMemory, now: Instant, ids: IdGenerator
    ) -> Plan[RuntimesPlannerMemory]:
        """Orphan the tasks whose runtime has been unresponsive for long enough, each in its own transaction."""
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        for key in keys:
            node = view.node(NodeId(key))
            before = memory.since.pop(NodeId(key), {})
            if node is None or key in memory.aside or node.status.state is not NodeState.READY:
                continue  # an unreachable node's tasks are handled elsewhere, all at once
            since = {kind: before.get(kind, now) for kind in node.description.silent}
            if not since:
                continue
            memory.since[node.id] = since
            for task in view.tasks_of_node(node.id):
                if task.service_id in memory.aside or not task.is_on_node or may_outlive_runtime(task, node):
                    continue
                with working_on(task.service_id):
                    lost_at = _compute_orphan_time(task, since, view)
                if lost_at is None:
                    continue
                if lost_at > now:
                    wake[key] = min(lost_at, wake.get(key, lost_at))
                else:
                    groups.append((make_orphan_change(task, node, view, now),))
        return Plan(memory=memory, groups=tuple(groups), wake=wake)


def _is_delay_changed(old: object, new: object) -> bool:
    return (
        isinstance(old, Service) and isinstance(new, Service) and old.spec.replace_after_s != new.spec.replace_after_s
    )


def _is_assignment_changed(old_task: object, new_task: Task) -> bool:
    return (
        not isinstance(old_task, Task)
        or (old_task.status.state < TaskState.ASSIGNED <= new_task.status.state)
        or old_task.desired is not new_task.desired
    )


def _compute_orphan_time(task: Task, unresponsive_since: dict[str, Instant], view: StoreView) -> Instant | None:
    """Return the time at which the task will be orphaned. Return None if its runtime is responding, or if the task
    waits for the runtime indefinitely.
    """
    spec = view.spec_of(task)
    if (
        spec is None
        or spec.at_most_one
        or spec.task.runtime_kind not in unresponsive_since
        or (task.is_live and waits_indefinitely(spec))
    ):
        return None
    after_s = get_task_replace_after_s(view, task, spec)
    return Instant(unresponsive_since[spec.task.runtime_kind] + (RUNTIME_GRACE_S if after_s is None else after_s))


def may_outlive_runtime(task: Task, node: Node) -> bool:
    """Return True if the task may still be serving although its node reports the runtime as stopped. An older node reports
    a stalled runtime in the same way.
    """
    return task.is_up and node.description.program_version < Feature.STALLED_RUNTIMES


def waits_indefinitely(spec: ServiceSpec) -> bool:
    """Return True if the live tasks of this spec are never replaced because of their runtime."""
    return isinstance(spec.mode, Global | GlobalJob) or spec.task.restart.condition is RestartCondition.NONE


def make_orphan_change(task: Task, node: Node, view: StoreView, now: Instant) -> Advance:
    """Return the change that gives up a task whose runtime is not responding."""
    spec = view.spec_of(task)
    kind = spec.task.runtime_kind if spec is not None else "runtime"
    text = f"{kind} is not responding on node {node.description.hostname or node.id}"
    status = evolve(task.status, state=TaskState.ORPHANED, at=now, applied_at=now, message="", error=text)
    return Advance(task.id, status=status, reason=TaskReason(ReasonCode.NODE_DOWN, text))
