"""Holds the state that the scheduler keeps between plans, and updates it from events.

The state can be rebuilt from the store, although recent failures can be recovered only as far back as the task history
goes. Keeping the state means that the cost of an event depends only on what the event affects. Only the methods of
`SchedulerMemory` modify the state, in place: `handle_task_change` and `handle_node_change` for events, and the methods
that `planner` calls during placement.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice

from attrs import define, evolve

from swarm.model.gpus import list_node_vendors
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import NEVER, Node, Task, make_revision_key
from swarm.model.placement_reasons import TaskReason
from swarm.model.published_ports import list_host_ports
from swarm.model.specs import ServiceSpec
from swarm.model.states import COMPLETE, PENDING, RUNNING, TaskOrigin, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.failures import RecentFailures
from swarm.plan.scheduler.filters import has_scheduling_change
from swarm.plan.scheduler.node_set import NodeSet
from swarm.plan.scheduler.pools import POOL_ENTRIES_MAX, GroupNodeCounts, NodePool
from swarm.plan.scheduler.requirements import (
    NodeRequirements,
    PlacementDemand,
    RequirementsShape,
    build_requirements,
    compute_requirements_key,
)

RETRY_BLOCKED_GROUPS_KEY = "*"
"""The planner key that retries every group for which no node was found."""
CONTINUE_PLANNING_KEY = "+"
"""The planner key that resumes the work of a plan that was cut short."""
CACHED_REQUIREMENTS_MAX = 4096
"""The number of cached node requirements above which the scheduler empties the cache once it is idle. A typical cluster
has far fewer, each under 1 KiB.
"""

# Plain ints, because enum lookups cost more than the comparisons, which run for every event in the cluster.
_FAILED = int(TaskState.FAILED)
_REJECTED = int(TaskState.REJECTED)


@define
class AffinityScan:
    """The progress of a scan through pending tasks that are each tied to specific nodes. It can span several scheduler
    runs.
    """

    left: dict[TaskId, None]
    wakeups: int
    """The value of `SchedulerMemory.wakeups` when the scan started. If that counter has changed since, tasks that were
    already examined may now fit on a node.
    """
    may_explain: bool
    """Whether the tasks' pending reasons may be updated. False if they were last updated too recently."""
    expires_at: Instant | None = None
    """The earliest time at which the affinity of an examined task ends by itself."""


class PendingGroup:
    """The pending tasks of one revision of a service, which are placed together."""

    __slots__ = ("error", "explained_at", "first", "reason", "revision", "scan", "service_id", "tasks", "unexplained")

    def __init__(self, service_id: ServiceId, revision: RevisionNumber) -> None:
        self.service_id = service_id
        self.revision = revision
        self.tasks: dict[TaskId, None] = {}
        self.first: dict[TaskId, None] = {}
        """The group's tasks that were created by a rolling update.

        These tasks are placed first, because they replace tasks that already have a node, and the update is waiting for
        them.
        """
        self.error = ""
        """The reason why no node can run the remaining tasks. Empty unless the group is blocked."""
        self.reason: TaskReason | None = None
        self.unexplained: dict[TaskId, None] = {}
        """The tasks that have not been given the current `error` yet. Some may no longer be pending."""
        self.explained_at = NEVER
        self.scan: AffinityScan | None = None

    def add(self, task: Task) -> None:
        self.tasks[task.id] = self.unexplained[task.id] = None
        if self.scan is not None:
            self.scan.left[task.id] = None
        if task.origin is TaskOrigin.UPDATE:
            self.first[task.id] = None

    def drop(self, id: TaskId) -> None:
        """Remove a task that is no longer pending."""
        self.tasks.pop(id, None)
        self.unexplained.pop(id, None)
        self.first.pop(id, None)

    def list_next_tasks(self, count_max: int) -> list[TaskId]:
        """Return up to `count_max` tasks to place next, starting with the tasks created by a rolling update."""
        others = (id for id in self.tasks if id not in self.first) if self.first else self.tasks
        return list(islice(chain(self.first, others), count_max))


class SchedulerMemory:
    """The state that the scheduler keeps between plans: nodes, pending task groups, node pools and recent failures."""

    def __init__(self, quarantined_ids: frozenset[str] = frozenset()) -> None:
        self.aside = quarantined_ids
        """The quarantined services and nodes. The scheduler ignores these services' tasks and places nothing on these
        nodes.
        """
        self.fleet = NodeSet(quarantined_ids)
        self.to_load: list[Task] = []
        """The pending tasks that a new leader has not loaded yet, oldest last."""
        self.failures = RecentFailures()
        self.groups: dict[str, PendingGroup | TaskId] = {}
        """The unassigned pending tasks, grouped by the key `service.revision`. To save memory, a group with a single
        task is stored as just the task's ID.
        """
        self.queue: dict[str, None] = {}
        """The keys of the groups to plan, in order."""
        self.blocked: dict[str, None] = {}
        """The keys of the groups that have tasks for which no node was found."""
        self.preassigned: dict[TaskId, None] = {}
        """The new tasks that are preassigned to a node, and the new one-off tasks, in order. They are planned one by
        one, before any group.
        """
        self.waiting: dict[NodeId, dict[TaskId, None]] = {}
        """The preassigned tasks that do not fit their node, or whose node is unknown, by node. An update step also waits
        here for its predecessor to release the node that has pulled its image.
        """
        self.polled: set[TaskId] = set()
        """The one-off tasks for which no node was found. Each is planned again when its timer fires."""
        self.stopped: dict[TaskId, None] = {}
        """The tasks that were asked to stop before they were placed."""
        self.in_flight: dict[TaskId, NodeId] = {}
        """The assignments from the last plan that are not yet known to be committed or rejected."""
        self.settled: set[TaskId] = set()
        """The assignments that are known to be committed but whose events have not arrived yet."""
        self.needs: dict[RequirementsShape | tuple[RequirementsShape, int], NodeRequirements] = {}
        """The cache of node requirements, keyed by the spec fields that determine them (`RequirementsShape`). See
        `get_requirements`.
        """
        self._pools: dict[str | NodeRequirements, NodePool] = {}
        self._histories_read: set[ServiceId] = set()
        self.wakeups = 0
        """The number of scheduler runs triggered by a store event or a timer, excluding runs that only continue earlier
        work.
        """

    # --- startup on a new leader -----------------------------------------------------------------------------------
    def start(self, view: StoreView) -> None:
        """Queue every node and pending task for loading. `load` then reads the tasks in batches."""
        self.fleet.mark_all_stale(view.nodes())
        self.to_load = list(view.pending_tasks())
        self.to_load.reverse()

    def load(self, view: StoreView, tasks_max: int) -> bool:
        """Load up to `tasks_max` of the pending tasks queued by `start`. Return True once all have been loaded."""
        to_load, task_of, groups, queue = self.to_load, view.task, self.groups, self.queue
        group: PendingGroup | None = None
        for _ in range(min(tasks_max, len(to_load))):
            task = task_of(to_load.pop().id)
            if task is None or task.status.state > PENDING:
                continue
            if (
                group is not None
                and task.service_id == group.service_id
                and task.revision == group.revision
                and not task.node_id
                and task.one_off is None
                and task.desired <= COMPLETE
            ):
                # Same group as the previous task, which is already queued.
                group.add(task)
                continue
            key = self.add(task)
            entry = groups.get(key)
            if entry is not None:
                queue[key] = None
            group = entry if isinstance(entry, PendingGroup) else None
        return not to_load

    @property
    def has_work(self) -> bool:
        """Whether any work remains that does not depend on further events."""
        return bool(self.queue or self.preassigned or self.stopped or self.to_load or self.fleet.has_stale_nodes)

    # --- pending tasks ---------------------------------------------------------------------------------------------
    def add(self, task: Task) -> str:
        """Add a pending task, which may be preassigned to a node. Return the planner key under which to schedule it, or
        an empty string if nothing needs planning.
        """
        if task.desired > COMPLETE:
            if task.desired == TaskState.SHUTDOWN:
                self.stopped[task.id] = None
                return task.id
            return ""
        if task.service_id in self.aside:
            return ""
        if task.node_id or task.one_off is not None:
            self.preassigned[task.id] = None
            return task.id
        key = make_revision_key(task.service_id, task.revision)
        entry = self.groups.get(key)
        if entry is None:
            self.groups[key] = task.id
        else:
            group = entry if isinstance(entry, PendingGroup) else self.get_group(key, task.service_id, task.revision)
            group.add(task)
        return key

    def get_group(self, key: str, service_id: ServiceId, revision: RevisionNumber) -> PendingGroup:
        """Return the `PendingGroup` with this key. If the group is stored as a single task ID, convert it to a
        `PendingGroup` first.
        """
        entry = self.groups[key]
        if isinstance(entry, PendingGroup):
            return entry
        group = self.groups[key] = PendingGroup(service_id, revision)
        group.tasks[entry] = group.unexplained[entry] = None
        return group

    def enqueue(self, key: str) -> None:
        """Queue the group for planning if it still has pending tasks."""
        if key in self.groups:
            self.queue[key] = None

    def drop(self, task: Task) -> None:
        """Remove a task that is no longer pending."""
        if task.node_id or task.one_off is not None:
            self.polled.discard(task.id)
            self.preassigned.pop(task.id, None)
            waiting = self.waiting.get(task.node_id)
            if waiting is not None and waiting.pop(task.id, task) is None and not waiting:
                del self.waiting[task.node_id]
        else:
            key = make_revision_key(task.service_id, task.revision)
            group = self.groups.get(key)
            if isinstance(group, PendingGroup):
                group.drop(task.id)
                if not group.tasks:
                    self.forget(key)
            elif group == task.id:
                self.forget(key)

    def forget(self, key: str) -> None:
        """Remove a group that has no pending tasks."""
        self.groups.pop(key, None)
        self.blocked.pop(key, None)
        self.queue.pop(key, None)

    # --- events ----------------------------------------------------------------------------------------------------
    def handle_task_change(self, before: Task | None, after: Task | None) -> Iterable[str]:
        """Apply a change to a task, and return the keys to plan."""
        if before is None:
            assert after is not None, "an event must have an old or a new object"
            return self._handle_task_created(after)
        if after is None:
            return self._handle_task_deleted(before)
        state_before, state = before.status.state, after.status.state
        if state_before > PENDING:
            return self._handle_placed_task_change(before, after)
        if state > PENDING:
            return self._handle_task_left_pending(before, after)
        if before.desired <= COMPLETE < after.desired:
            self.drop(before)
            return _to_key_tuple(self.add(after))
        return ()

    def _handle_task_created(self, task: Task) -> Iterable[str]:
        if task.status.state <= PENDING:
            return _to_key_tuple(self.add(task))
        if task.node_id:
            self.fleet.mark_stale(task.node_id)
        return ()

    def _handle_task_deleted(self, task: Task) -> Iterable[str]:
        if task.status.state <= PENDING:
            self.stopped.pop(task.id, None)
            self.drop(task)
            return ()
        if task.node_id and (task.status.state <= RUNNING or task.desired <= COMPLETE):
            return self._handle_capacity_freed(task.node_id)
        return ()

    def _handle_task_left_pending(self, before: Task, after: Task) -> Iterable[str]:
        """Handle a pending task that was assigned, usually by this scheduler, or that terminated without a node."""
        id = after.id
        # The scheduler's own assignments are already reflected in its memory, so the node need not be reloaded.
        if self.in_flight.get(id) == after.node_id:
            del self.in_flight[id]
            return ()
        if id in self.settled:
            self.settled.remove(id)
            return ()
        self.stopped.pop(id, None)
        self.drop(before)
        if after.node_id:
            self.fleet.mark_stale(after.node_id)
        return ()

    def _handle_placed_task_change(self, before: Task, after: Task) -> Iterable[str]:
        ended = before.status.state <= RUNNING < after.status.state
        if ended and after.one_off is None and (after.status.state == _FAILED or after.status.state == _REJECTED):
            self.failures.record(make_revision_key(after.service_id, after.revision), after)
        if after.node_id and (ended or before.desired <= COMPLETE < after.desired):
            return self._handle_capacity_freed(after.node_id)
        return ()

    def _handle_capacity_freed(self, node_id: NodeId) -> Iterable[str]:
        """Handle resources or ports being freed on a node, and return the keys of the pending tasks that may now fit."""
        self.fleet.mark_stale(node_id)
        return self._requeue_waiting_tasks(node_id)

    def _requeue_waiting_tasks(self, node_id: NodeId) -> Iterable[str]:
        waiting = self.waiting.pop(node_id, None)
        keys: list[str] = []
        if waiting:
            self.preassigned.update(waiting)
            keys += waiting
        if self.blocked:
            keys.append(RETRY_BLOCKED_GROUPS_KEY)
        return keys

    def handle_node_change(self, before: Node | None, after: Node | None) -> Iterable[str]:
        """Apply a change to a node, and return the keys to plan."""
        node = after or before
        assert node is not None, "an event must have an old or a new object"
        if before is not None and after is not None and not _affects_placement(before, after):
            return ()
        self.fleet.mark_stale(node.id)
        if _list_gpu_vendors(before) != _list_gpu_vendors(after):
            # The cluster's default GPU vendor may have changed, which affects the tasks that wait for other nodes too.
            return {key: None for id in (node.id, *self.waiting) for key in self._requeue_waiting_tasks(id)}
        if after is None:  # a slot that was tied to the node may now run elsewhere
            return (RETRY_BLOCKED_GROUPS_KEY,) if self.blocked else ()
        return self._requeue_waiting_tasks(node.id)

    def handle_service_removal(self, id: ServiceId) -> None:
        """Clear the flag that marks a removed service's task history as loaded. The service's pending tasks are removed
        separately, when their own events arrive.
        """
        self._histories_read.discard(id)

    # --- assignments in flight -------------------------------------------------------------------------------------
    def resolve_in_flight(self, view: StoreView) -> None:
        """Check the outcome of the last plan's assignments.

        If an assignment was rejected, its task is requeued and its node is reloaded.
        """
        for id, node_id in self.in_flight.items():
            task = view.task(id)
            if task is not None and task.node_id == node_id and task.status.state > PENDING:
                self.settled.add(id)
                continue
            self.fleet.mark_stale(node_id)
            if task is not None and task.status.state <= PENDING:
                self.enqueue(self.add(task))
        self.in_flight.clear()

    # --- requirements and pools ------------------------------------------------------------------------------------
    def get_demand(self, spec: ServiceSpec, view: StoreView) -> PlacementDemand:
        """Return the spec's full placement requirements. Specs with equal node requirements share one
        `NodeRequirements` object.
        """
        return PlacementDemand(
            self.get_requirements(spec, view), list_host_ports(spec), spec.task.placement.max_replicas
        )

    def get_requirements(self, spec: ServiceSpec, view: StoreView) -> NodeRequirements:
        """Return the spec's node requirements. Specs with equal requirements share one cached object."""
        shape = compute_requirements_key(spec, view.networks, view.images, view.files, view.gpus)
        need = self.needs.get(shape)
        if need is None:
            need = self.needs[shape] = build_requirements(spec, view.networks, view.images, view.files, view.gpus)
        return need

    def get_versioned_requirements(self, spec: ServiceSpec, view: StoreView, version_min: int) -> NodeRequirements:
        """Return the spec's node requirements, raised to at least the protocol version `version_min`.

        The result is cached, because pools are keyed by the identity of their requirements. With a new object in every
        plan, a pool that takes several plans to build would never be finished.
        """
        key = compute_requirements_key(spec, view.networks, view.images, view.files, view.gpus), version_min
        need = self.needs.get(key)
        if need is None:
            base = self.get_requirements(spec, view)
            need = self.needs[key] = evolve(base, version=max(base.version, version_min))
        return need

    def trim_requirements(self) -> None:
        """Empty the cache of node requirements if it is too large, and drop the node pools that depend on it.

        Do nothing while work remains, because a pool can take several plans to build.
        """
        if len(self.needs) > CACHED_REQUIREMENTS_MAX and not self.has_work:
            self.needs.clear()
            self._pools = {key: pool for key, pool in self._pools.items() if isinstance(key, str)}

    def get_shared_pool(self, requirements: NodeRequirements) -> NodePool:
        """Return the node pool shared by all services with these requirements, creating it if necessary."""
        # Reinserting the pool keeps the dict in least recently used order for `trim_pools`.
        pool = self._pools.pop(requirements, None) or NodePool(PlacementDemand(requirements), self.fleet)
        self._pools[requirements] = pool
        return pool

    def get_group_pool(self, key: str) -> NodePool | None:
        """Return the group's dedicated node pool, or None if it has none."""
        pool = self._pools.pop(key, None)
        if pool is not None:
            self._pools[key] = pool
        return pool

    def create_group_pool(self, key: str, demand: PlacementDemand, node_counts: GroupNodeCounts) -> NodePool:
        """Create an empty node pool dedicated to one group. Its `catch_up` method fills it."""
        pool = self._pools[key] = NodePool(demand, self.fleet, node_counts)
        return pool

    def trim_pools(self) -> None:
        """Drop the least recently used pools while all pools together hold more than `POOL_ENTRIES_MAX` nodes."""
        if len(self._pools) * len(self.fleet.rooms) <= POOL_ENTRIES_MAX:
            return
        entries = sum(pool.size for pool in self._pools.values())
        for key in list(self._pools)[:-1]:
            if entries <= POOL_ENTRIES_MAX:
                return
            entries -= self._pools.pop(key).size

    # --- recent failures -------------------------------------------------------------------------------------------
    def find_faulty_nodes(self, key: str, group: PendingGroup, view: StoreView, now: Instant) -> dict[NodeId, int]:
        """Return the nodes on which the group's tasks keep failing. The first call also loads the service's stored task
        history.
        """
        service_id = group.service_id
        if service_id not in self._histories_read:
            self._histories_read.add(service_id)
            # New failures arrive as events; a service that has only waiting tasks has no history.
            if view.count_tasks_of_service(service_id) > len(group.tasks):
                for task in view.tasks_of_service(service_id):
                    if task.status.state > RUNNING:
                        self.failures.record(make_revision_key(service_id, task.revision), task)
                self.expire(now)  # the history may include expired failures
        return self.failures.get_faulty_nodes(key)

    def expire(self, now: Instant) -> None:
        """Drop failures that are too old to count, and mark the affected nodes to be reloaded."""
        for node_id in self.failures.expire(now):
            self.fleet.mark_stale(node_id)


def _to_key_tuple(key: str) -> Iterable[str]:
    return (key,) if key else ()


def _list_gpu_vendors(node: Node | None) -> tuple[str, ...]:
    return () if node is None else list_node_vendors(node.description)


def _affects_placement(before: Node, after: Node) -> bool:
    """Return True if this change to a node can affect placement."""
    return (
        before.status.state is not after.status.state
        or before.number != after.number
        or before.fenced_at != after.fenced_at
        or has_scheduling_change(before, after)
    )
