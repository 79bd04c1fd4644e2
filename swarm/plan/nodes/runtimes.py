"""Gives up tasks whose runtime does not answer, such as a stopped Docker Engine, so that they are replaced elsewhere.

A silent runtime is treated like a silent node: the state of its tasks is unknown, and they cannot be stopped. Any that
still run are stopped when it answers again. So stops that cannot be confirmed count as done, and updates, drains and
removals go on. A task that can run nowhere else, or must not be restarted, is left alone unless it was told to stop.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.changes import Advance, Group, Kind
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId
from swarm.model.objects import Node, Task
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import Global, GlobalJob, ServiceSpec
from swarm.model.states import NodeState, RestartCondition, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.nodes.grace_period import patience_s
from swarm.plan.quarantine import about

SILENT_S = 10.0
"""Seconds of silence before tasks are replaced, where `--replace-after` is not set.

A restarted engine is back earlier, and with `live-restore` its containers are still running.
"""


def silence_note(kind: str, why: str = "") -> str:
    """How a node says that a runtime does not answer it. Without a reason, the beginning of every such note."""
    return f"no {kind} tasks can be placed here now: {why}"


@define
class Silences:
    """The planner's memory."""

    since: dict[NodeId, dict[str, Instant]] = field(factory=dict)
    """For each node with silent runtimes: since when this leader has known about each of them."""
    aside: frozenset[str] = frozenset()
    """Services and nodes that the planner has failed on."""


class RuntimesPlanner:
    """The planner `runtimes`. Its keys are node ids."""

    name = "runtimes"
    slice_keys = 50
    """Nodes per plan: with 100 tasks each, about 5 ms."""

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Silences, Iterable[str]]:
        """Start with all nodes that have silent runtimes, and count their silence from now."""
        return Silences(aside=frozenset(aside)), [node.id for node in view.nodes() if node.description.silent]

    def dirty(self, event: Event, memory: Silences) -> Iterable[str]:
        """Nodes whose runtimes fall silent or answer again, and tasks that arrive or must stop on a silent one."""
        before, after = event.before, event.after
        if event.kind is Kind.TASK:
            if memory.since and isinstance(after, Task) and after.node_id in memory.since and _is_other(before, after):
                return (after.node_id,)
        elif isinstance(after, Node) and (after.description.silent or after.id in memory.since):
            return (after.id,)
        elif event.kind is Kind.NODE and after is None:
            memory.since.pop(NodeId(event.object.id), None)
        return ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Silences, now: Instant, ids: Ids) -> Plan[Silences]:
        """Give up the tasks whose runtimes have been silent long enough, each in its own group."""
        groups: list[Group] = []
        wake: dict[str, Instant] = {}
        for key in keys:
            node = view.node(NodeId(key))
            before = memory.since.pop(NodeId(key), {})
            if node is None or key in memory.aside or node.status.state is not NodeState.READY:
                continue  # the tasks of a silent node are handled elsewhere, all at once
            since = {kind: before.get(kind, now) for kind in node.description.silent}
            if not since:
                continue
            memory.since[node.id] = since
            for task in view.tasks_of_node(node.id):
                if task.service_id in memory.aside or not task.is_on_node:
                    continue
                with about(task.service_id):
                    lost_at = _lost_at(task, since, view)
                if lost_at is None:
                    continue
                if lost_at > now:
                    wake[key] = min(lost_at, wake.get(key, lost_at))
                else:
                    groups.append((_loss(task, node, view, now),))
        return Plan(memory=memory, groups=tuple(groups), wake=wake)


def _is_other(before: object, after: Task) -> bool:
    return (
        not isinstance(before, Task)
        or (before.status.state < TaskState.ASSIGNED <= after.status.state)
        or before.desired is not after.desired
    )


def _lost_at(task: Task, since: dict[str, Instant], view: StoreView) -> Instant | None:
    """When the task is given up. None while its runtime answers, or if the task waits for it indefinitely."""
    spec = view.spec_of(task)
    if spec is None or spec.at_most_one or spec.task.runtime_kind not in since or (task.is_live and _waits(spec)):
        return None
    after_s = patience_s(spec, view.cluster)
    return Instant(since[spec.task.runtime_kind] + (SILENT_S if after_s is None else after_s))


def _waits(spec: ServiceSpec) -> bool:
    return isinstance(spec.mode, Global | GlobalJob) or spec.task.restart.condition is RestartCondition.NONE


def _loss(task: Task, node: Node, view: StoreView, now: Instant) -> Advance:
    spec = view.spec_of(task)
    kind = spec.task.runtime_kind if spec is not None else "runtime"
    text = f"{kind} does not answer on node {node.description.hostname or node.id}"
    status = evolve(task.status, state=TaskState.ORPHANED, at=now, applied_at=now, message="", error=text)
    return Advance(task.id, status=status, reason=Reason(ReasonCode.NODE_DOWN, text))
