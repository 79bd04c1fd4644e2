"""Finds the condition that explains another one, so that an incident is reported once. Pure.

A condition's *suspects* are its possible causes: the conditions of the objects on which it currently depends, such as
the node of a task that is not running. The first suspect that has a problem is the cause, and may have a cause of its
own. Suspects come only from dependencies recorded in the store, never from two problems having begun at the same time.

    node-down <- volume-lost <- service-down of db <- service-down of a worker that waits for db
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from swarm.classes import frozen
from swarm.model.ids import Instant, NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Node, Service, Task
from swarm.model.reports.conditions import Level
from swarm.model.stacks import ReleaseResult
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import Volume
from swarm.model.volumes.mounts import expand_volume_names, find_csi_mounts
from swarm.plan.backups.health import BackupHealth
from swarm.plan.conditions.backups import get_target_object_id
from swarm.plan.conditions.disks import is_full
from swarm.plan.conditions.failures import is_failing_for_memory
from swarm.plan.conditions.nodes import is_absence_planned
from swarm.plan.conditions.rules import RULES, Problem
from swarm.plan.conditions.stacks import find_failed_release

_ROLLBACK_STATES = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)


class ConditionKey(NamedTuple):
    """One condition of one object."""

    kind: str
    id: str

    def __str__(self) -> str:
        return f"{self.kind}/{self.id}"

    @classmethod
    def parse(cls, text: str) -> ConditionKey:
        kind, _, id = text.partition("/")
        return cls(kind, id)


@frozen
class Explanation:
    """The root cause of a condition, and whether a planned reboot or shutdown is involved."""

    root: ConditionKey | None = None
    """The last condition in the chain of causes that is not pending, or None if there is none."""
    is_planned: bool = False
    """Whether the condition depends on a node that is away for a planned reboot or shutdown."""


class CauseFinder:
    """Finds the root causes of conditions. It caches its results, so create a new one for each state of the store."""

    def __init__(self, view: StoreView, now: Instant) -> None:
        self._view, self._now = view, now
        self._problems: dict[ConditionKey, Problem | None] = {}

    def explain(self, key: ConditionKey, problem: Problem) -> Explanation:
        """Return the root cause of a condition that has this problem."""
        root, is_planned, seen = None, False, {key}
        while True:
            for suspect in self._list_suspects(key, problem):
                if suspect.kind == "node-down" and (node := self._view.node(NodeId(suspect.id))) is not None:
                    is_planned = is_planned or is_absence_planned(node)
                if suspect not in seen and (found := self.find_problem(suspect)) is not None:
                    break
            else:
                return Explanation(root, is_planned)
            key, problem = suspect, found
            seen.add(key)
            # A pending condition is not displayed, so it cannot be the root, but its own cause can. For example, a
            # service that waits for its volume is pending.
            if problem.level is not Level.PENDING:
                root = key

    def find_problem(self, key: ConditionKey) -> Problem | None:
        """Return the condition's first problem, or None if it has none."""
        if key not in self._problems:
            rule = RULES[key.kind]
            result = rule.evaluate(self._view, rule.subject.find(self._view, key.id, self._now), self._now)[0]
            self._problems[key] = result if isinstance(result, Problem) else None
        return self._problems[key]

    def _list_suspects(self, key: ConditionKey, problem: Problem) -> Iterable[ConditionKey]:
        find_suspects = _SUSPECTS.get(key.kind)
        object = find_suspects and RULES[key.kind].subject.find(self._view, key.id, self._now)
        return find_suspects(self._view, object, problem, self._now) if find_suspects and object is not None else ()


def _suspect_nodes(view: StoreView, ids: Iterable[NodeId], runtime: str = "docker") -> Iterator[ConditionKey]:
    """Yield the conditions that may keep these nodes from working: `node-down`, `disk-low` and `runtime-down`."""
    nodes = list(filter(None, map(view.node, dict.fromkeys(ids))))
    for node in nodes:
        if node.status.state is not NodeState.READY or is_absence_planned(node):
            yield ConditionKey("node-down", node.id)
    yield from _suspect_disks(nodes)
    for node in nodes:
        if runtime in (*node.description.silent, *node.description.stalled):
            yield ConditionKey("runtime-down", node.id)


def _suspect_disks(nodes: Iterable[Node | None]) -> Iterator[ConditionKey]:
    """Yield `disk-low` for each node with a full disk. A disk that is only nearly full causes no failures."""
    return (ConditionKey("disk-low", it.id) for it in nodes if it and any(map(is_full, it.description.low_disks)))


def _list_last_placed_tasks(view: StoreView, service: Service) -> list[Task]:
    """Return each slot's newest task that was assigned to a node, or an unassigned task if the slot has no other."""
    last: dict[object, Task] = {}
    for task in view.tasks_of_service(service.id):
        if task.desired is not TaskState.REMOVE and (task.node_id or task.slot not in last):
            last[task.slot or task.node_id] = task
    return list(last.values())


def list_node_suspects(view: StoreView, service: Service) -> Iterator[ConditionKey]:
    """Yield the suspects among the nodes of a service's tasks, even if the tasks are still reported as running."""
    ids = (task.node_id for task in _list_last_placed_tasks(view, service))
    return _suspect_nodes(view, ids, service.spec.task.runtime_kind)


def _suspect_missing_tasks(view: StoreView, service: Service, problem: Problem, now: Instant) -> Iterator[ConditionKey]:
    """Yield the suspects of a service that lacks working tasks: its nodes, its volumes, and then its tasks' own failures."""
    spec, tasks = service.spec, _list_last_placed_tasks(view, service)
    names = sorted({name for task in tasks for name in expand_volume_names(spec, service.id, task.slot)})
    homes = [id for volume in filter(None, map(view.volumes.get_by_name, names)) for id in volume.nodes]
    # A lost node does not explain why the tasks crash on the other nodes.
    if any(it.restarts and not any(_suspect_nodes(view, [it.node_id], spec.task.runtime_kind)) for it in tasks):
        yield ConditionKey("tasks-failing", service.id)
    yield from _suspect_nodes(view, [*homes, *(task.node_id for task in tasks), *problem.nodes], spec.task.runtime_kind)
    yield from (ConditionKey(kind, name) for name in names for kind in ("volume-blocked", "volume-lost"))
    yield from (ConditionKey("plugin-failed", name) for name in find_csi_mounts(spec))
    yield from (ConditionKey(kind, service.id) for kind in ("tasks-failing", "tasks-unhealthy"))
    yield from _suspect_failing_tasks(view, service, problem, now)


def _suspect_failing_tasks(view: StoreView, service: Service, problem: Problem, now: Instant) -> Iterator[ConditionKey]:
    """Yield the suspects of a program that crashes or is unhealthy: its node, its release and its dependencies."""
    nodes = [view.node(task.node_id) for task in _list_last_placed_tasks(view, service)]
    is_killed = is_failing_for_memory(view, service, now)
    if not is_killed:
        yield from _suspect_disks(nodes)
    elif not service.spec.task.resources.limits.memory_bytes:
        yield from (ConditionKey("memory-low", it.id) for it in nodes if it and it.description.low_memory)
    stack = service.spec.labels.get(STACK_LABEL, "")
    if _runs_failed_release(view, service, stack):
        yield ConditionKey("release-failed", stack)
    for needed in filter(None, (view.get_service_by_name(it.service) for it in service.spec.after if not is_killed)):
        yield from (ConditionKey(kind, needed.id) for kind in ("service-down", "majority-lost"))
        # A database with a full disk keeps running, and fails its clients' writes.
        yield from _suspect_disks(view.node(task.node_id) for task in _list_last_placed_tasks(view, needed))


def _runs_failed_release(view: StoreView, service: Service, stack: str) -> bool:
    """Return True if the stack's last release failed at this service, and the service still runs the failed revision."""
    release = find_failed_release(view, stack) if stack else None
    if release is None or release.failed_service != service.spec.name or release.result is ReleaseResult.ROLLED_BACK:
        return False
    is_rolled_back = service.update_status is not None and service.update_status.state in _ROLLBACK_STATES
    revision = view.revision(service.id, service.revision)
    return (
        not is_rolled_back
        and revision is not None
        and (release.is_running or revision.created_at <= release.finished_at)
    )


def _suspect_paused_update(view: StoreView, service: Service, problem: Problem, now: Instant) -> Iterator[ConditionKey]:
    """Yield `release-failed` if the paused update belongs to a failed release, whose steps undo the update.

    There are no other suspects, because fixing any other cause would leave the update paused.
    """
    if _runs_failed_release(view, service, stack := service.spec.labels.get(STACK_LABEL, "")):
        yield ConditionKey("release-failed", stack)


def _suspect_outage(view: StoreView, service: Service, problem: Problem, now: Instant) -> Iterator[ConditionKey]:
    yield ConditionKey("service-down", service.id)


def _suspect_volume_nodes(view: StoreView, volume: Volume, problem: Problem, now: Instant) -> Iterator[ConditionKey]:
    return _suspect_nodes(view, [*volume.nodes, *problem.nodes])


def _suspect_backup_path(
    view: StoreView, health: BackupHealth, problem: Problem, now: Instant
) -> Iterator[ConditionKey]:
    """Yield the suspects of backups that are not made: the nodes that read the volumes, and the target."""
    volumes = filter(None, map(view.volumes.get_by_name, health.volumes))
    yield from _suspect_nodes(view, [id for volume in volumes for id in volume.nodes])
    yield ConditionKey("target-failing", get_target_object_id(health.target))


_SUSPECTS: dict[str, Callable[[StoreView, Any, Problem, Instant], Iterable[ConditionKey]]] = {
    kind: find_suspects
    for find_suspects, kinds in (
        (_suspect_missing_tasks, "service-down tasks-missing tasks-slow volume-wait fence-needed"),
        (_suspect_missing_tasks, "members-unready majority-lost run-failed run-missed job-failed"),
        (_suspect_failing_tasks, "tasks-failing tasks-unhealthy"),
        (_suspect_paused_update, "update-paused"),
        (_suspect_outage, "route-failed"),
        (_suspect_volume_nodes, "volume-lost move-failed copy-failed copies-missing copy-overdue"),
        (_suspect_backup_path, "backup-failed backup-overdue backup-check-failed backup-maintenance-failed"),
    )
    for kind in kinds.split()
}
"""The function that yields the suspects, by kind of condition. The other kinds are always their own cause."""
