"""The scheduler's memory between two plans, and how events change it.

All of it can be rebuilt from the store (recent failures only as far as the history goes). It exists so that the cost of
an event depends only on what the event affects. Only methods of `SchedulerMemory` change it, in place: `task_changed`
and `node_changed` for events, and those that `planner` calls for placements.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice

from attrs import define

from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import NEVER, Node, Task, revision_key
from swarm.model.placement_reasons import Reason
from swarm.model.published_ports import node_ports
from swarm.model.specs import ServiceSpec
from swarm.model.states import COMPLETE, PENDING, RUNNING, Origin, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.failures import Failures
from swarm.plan.scheduler.filters import is_offer_changed
from swarm.plan.scheduler.node_set import Fleet
from swarm.plan.scheduler.pools import ENTRIES_MAX, GroupStanding, Pool
from swarm.plan.scheduler.requirements import Demand, Need, Shape, need_of, shape_of

RETRY = "*"
"""The key for all groups that found no node."""
GO_ON = "+"
"""The key for work left over from a plan that was cut short."""
NEEDS_MAX = 4096
"""Most shapes of requirements that are kept. A cluster has far fewer, each under 1 KiB."""

# Plain ints: enum look-ups take longer than the comparisons, which run for every event of the cluster.
_FAILED = int(TaskState.FAILED)
_REJECTED = int(TaskState.REJECTED)


@define
class Scan:
    """Progress through a service's pending tasks when volumes tie each to certain nodes. It can span scheduler runs."""

    left: dict[TaskId, None]
    wakeups: int
    """`SchedulerMemory.wakeups` when the scan began. If that has changed, tasks already examined may fit now."""
    may_explain: bool
    """False if the tasks' pending reasons were updated too recently to be updated again."""


class PendingGroup:
    """The pending tasks of one revision of a service, which are placed together."""

    __slots__ = ("error", "explained_at", "first", "reason", "revision", "scan", "service_id", "tasks", "unexplained")

    def __init__(self, service_id: ServiceId, revision: RevisionNumber) -> None:
        self.service_id = service_id
        self.revision = revision
        self.tasks: dict[TaskId, None] = {}
        self.first: dict[TaskId, None] = {}
        """The group's tasks that are steps of an update.

        They go first: they replace placed tasks, and the update waits for them.
        """
        self.error = ""
        """Why no node takes the remaining tasks; empty while the group is not blocked."""
        self.reason: Reason | None = None
        self.unexplained: dict[TaskId, None] = {}
        """Tasks that do not have the present `error` yet; some of them may no longer wait."""
        self.explained_at = NEVER
        self.scan: Scan | None = None

    def add(self, task: Task) -> None:
        self.tasks[task.id] = self.unexplained[task.id] = None
        if self.scan is not None:
            self.scan.left[task.id] = None
        if task.origin is Origin.UPDATE:
            self.first[task.id] = None

    def drop(self, id: TaskId) -> None:
        """Remove a task that no longer waits."""
        self.tasks.pop(id, None)
        self.unexplained.pop(id, None)
        self.first.pop(id, None)

    def next(self, count_max: int) -> list[TaskId]:
        """The tasks to place next, at most `count_max`."""
        others = (id for id in self.tasks if id not in self.first) if self.first else self.tasks
        return list(islice(chain(self.first, others), count_max))


class SchedulerMemory:
    """See the module."""

    def __init__(self, aside: frozenset[str] = frozenset()) -> None:
        self.aside = aside
        """Services and nodes that the scheduler has failed on: it ignores their tasks, and places nothing there."""
        self.fleet = Fleet(aside)
        self.to_load: list[Task] = []
        """Pending tasks that a new leader has yet to read, the oldest last."""
        self.failures = Failures()
        self.groups: dict[str, PendingGroup | TaskId] = {}
        """Pending tasks without a node, by `service.revision`. To save memory, a single task is kept as its bare id."""
        self.queue: dict[str, None] = {}
        """Groups to plan, in order."""
        self.blocked: dict[str, None] = {}
        """Groups that found no node for some of their tasks."""
        self.preassigned: dict[TaskId, None] = {}
        """New tasks that already have a node, in order. They are planned before all groups."""
        self.waiting: dict[NodeId, dict[TaskId, None]] = {}
        """Tasks that do not fit the node they were made for, or whose node is unknown."""
        self.stopped: dict[TaskId, None] = {}
        """Tasks that were told to stop before they were placed."""
        self.in_flight: dict[TaskId, NodeId] = {}
        """Assignments of the last plan whose outcome is not known yet."""
        self.settled: set[TaskId] = set()
        """Assignments known to be committed, whose events are still to come."""
        self.needs: dict[Shape, Need] = {}
        """The requirements seen so far, by shape; see `need`."""
        self._pools: dict[str | Need, Pool] = {}
        self._histories_read: set[ServiceId] = set()
        self.wakeups = 0
        """Counts scheduler runs triggered by a store event or a timer, but not those that only continue earlier work."""

    # --- a new leader ----------------------------------------------------------------------------------------------
    def start(self, view: StoreView) -> None:
        """Note every node and every pending task; `load` reads the tasks in portions."""
        self.fleet.touch_all(view.nodes())
        self.to_load = list(view.pending_tasks())
        self.to_load.reverse()

    def load(self, view: StoreView, tasks_max: int) -> bool:
        """Read up to `tasks_max` of the pending tasks noted at the start. Returns whether all are read."""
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
                and task.desired <= COMPLETE
            ):
                # Same group as the previous task, which is already queued.
                group.add(task)
                continue
            key = self.add(task)
            found = groups.get(key)
            if found is not None:
                queue[key] = None
            group = found if isinstance(found, PendingGroup) else None
        return not to_load

    @property
    def has_work(self) -> bool:
        """Whether work is left that does not depend on further events."""
        return bool(self.queue or self.preassigned or self.stopped or self.to_load or self.fleet.is_behind)

    # --- tasks that wait -------------------------------------------------------------------------------------------
    def add(self, task: Task) -> str:
        """Add a pending task, with or without a node of its own. Returns the key to plan, or an empty one."""
        if task.desired > COMPLETE:
            if task.desired == TaskState.SHUTDOWN:
                self.stopped[task.id] = None
                return task.id
            return ""
        if task.service_id in self.aside:
            return ""
        if task.node_id:
            self.preassigned[task.id] = None
            return task.id
        key = revision_key(task.service_id, task.revision)
        found = self.groups.get(key)
        if found is None:
            self.groups[key] = task.id
        else:
            group = found if isinstance(found, PendingGroup) else self.group(key, task.service_id, task.revision)
            group.add(task)
        return key

    def group(self, key: str, service_id: ServiceId, revision: RevisionNumber) -> PendingGroup:
        """The group with this key, converted from a bare task id if necessary."""
        found = self.groups[key]
        if isinstance(found, PendingGroup):
            return found
        group = self.groups[key] = PendingGroup(service_id, revision)
        group.tasks[found] = group.unexplained[found] = None
        return group

    def enqueue(self, key: str) -> None:
        """Queue the group, if it still waits."""
        if key in self.groups:
            self.queue[key] = None

    def drop(self, task: Task) -> None:
        """Remove a task that no longer waits."""
        if task.node_id:
            self.preassigned.pop(task.id, None)
            waiting = self.waiting.get(task.node_id)
            if waiting is not None and waiting.pop(task.id, task) is None and not waiting:
                del self.waiting[task.node_id]
        else:
            key = revision_key(task.service_id, task.revision)
            group = self.groups.get(key)
            if isinstance(group, PendingGroup):
                group.drop(task.id)
                if not group.tasks:
                    self.forget(key)
            elif group == task.id:
                self.forget(key)

    def forget(self, key: str) -> None:
        """Remove a group without waiting tasks."""
        self.groups.pop(key, None)
        self.blocked.pop(key, None)
        self.queue.pop(key, None)

    # --- events ----------------------------------------------------------------------------------------------------
    def task_changed(self, before: Task | None, after: Task | None) -> Iterable[str]:
        """Apply a change of a task. Returns the keys to plan."""
        if before is None:
            assert after is not None, "an event has at least one side"
            return self._task_created(after)
        if after is None:
            return self._task_deleted(before)
        state_before, state = before.status.state, after.status.state
        if state_before > PENDING:
            return self._placed_task_changed(before, after)
        if state > PENDING:
            return self._task_left(before, after)
        if before.desired <= COMPLETE < after.desired:
            self.drop(before)
            return _keys(self.add(after))
        return ()

    def _task_created(self, task: Task) -> Iterable[str]:
        if task.status.state <= PENDING:
            return _keys(self.add(task))
        if task.node_id:
            self.fleet.touch(task.node_id)
        return ()

    def _task_deleted(self, task: Task) -> Iterable[str]:
        if task.status.state <= PENDING:
            self.stopped.pop(task.id, None)
            self.drop(task)
            return ()
        if task.node_id and (task.status.state <= RUNNING or task.desired <= COMPLETE):
            return self._freed(task.node_id)
        return ()

    def _task_left(self, before: Task, after: Task) -> Iterable[str]:
        """Handle a pending task that was placed, usually by this scheduler, or that ended without a node."""
        id = after.id
        if self.in_flight.get(id) == after.node_id:
            del self.in_flight[id]
            return ()
        if id in self.settled:
            self.settled.remove(id)
            return ()
        self.stopped.pop(id, None)
        self.drop(before)
        if after.node_id:
            self.fleet.touch(after.node_id)
        return ()

    def _placed_task_changed(self, before: Task, after: Task) -> Iterable[str]:
        ended = before.status.state <= RUNNING < after.status.state
        if ended and (after.status.state == _FAILED or after.status.state == _REJECTED):
            self.failures.record(revision_key(after.service_id, after.revision), after)
        if after.node_id and (ended or before.desired <= COMPLETE < after.desired):
            return self._freed(after.node_id)
        return ()

    def _freed(self, node_id: NodeId) -> Iterable[str]:
        """The node has free resources or ports again: tasks that wait for it may fit now."""
        self.fleet.touch(node_id)
        return self._who_waits_for(node_id)

    def _who_waits_for(self, node_id: NodeId) -> Iterable[str]:
        waiting = self.waiting.pop(node_id, None)
        keys: list[str] = []
        if waiting:
            self.preassigned.update(waiting)
            keys += waiting
        if self.blocked:
            keys.append(RETRY)
        return keys

    def node_changed(self, before: Node | None, after: Node | None) -> Iterable[str]:
        """Apply a change of a node. Returns the keys to plan."""
        if after is None:
            assert before is not None, "an event has at least one side"
            self.fleet.touch(before.id)
            return ()
        if before is not None and not _matters(before, after):
            return ()
        self.fleet.touch(after.id)
        return self._who_waits_for(after.id)

    def service_removed(self, id: ServiceId) -> None:
        """Forget the service's history. Its waiting tasks go with their own events."""
        self._histories_read.discard(id)

    # --- what was placed -------------------------------------------------------------------------------------------
    def settle(self, view: StoreView) -> None:
        """Check the outcome of the last plan's assignments.

        Refused tasks wait again, and their nodes are read again.
        """
        for id, node_id in self.in_flight.items():
            task = view.task(id)
            if task is not None and task.node_id == node_id and task.status.state > PENDING:
                self.settled.add(id)
                continue
            self.fleet.touch(node_id)
            if task is not None and task.status.state <= PENDING:
                self.enqueue(self.add(task))
        self.in_flight.clear()

    # --- needs and pools -------------------------------------------------------------------------------------------
    def demand(self, spec: ServiceSpec, view: StoreView) -> Demand:
        """The spec's requirements. All specs with the same shape share one `Need` object."""
        return Demand(self.need(spec, view), node_ports(spec), spec.task.placement.max_replicas)

    def need(self, spec: ServiceSpec, view: StoreView) -> Need:
        """Return the spec's node requirements. Specs with equal requirements share one cached object."""
        shape = shape_of(spec, view.networks)
        need = self.needs.get(shape)
        if need is None:
            if len(self.needs) >= NEEDS_MAX:
                self.needs.clear()
            need = self.needs[shape] = need_of(spec, view.networks)
        return need

    def shared_pool(self, need: Need) -> Pool:
        """The pool of all services with this need."""
        pool = self._pools.pop(need, None) or Pool(Demand(need), self.fleet)
        self._pools[need] = pool
        return pool

    def group_pool(self, key: str) -> Pool | None:
        """The group's own pool; None if it has none."""
        pool = self._pools.pop(key, None)
        if pool is not None:
            self._pools[key] = pool
        return pool

    def new_group_pool(self, key: str, demand: Demand, standing: GroupStanding) -> Pool:
        """Create a pool for one group. `Pool.catch_up` fills it."""
        pool = self._pools[key] = Pool(demand, self.fleet, standing)
        return pool

    def trim_pools(self) -> None:
        """Drop the least recently used pools while all pools together hold more than `ENTRIES_MAX` nodes."""
        if len(self._pools) * len(self.fleet.rooms) <= ENTRIES_MAX:
            return
        entries = sum(pool.size for pool in self._pools.values())
        for key in list(self._pools)[:-1]:
            if entries <= ENTRIES_MAX:
                return
            entries -= self._pools.pop(key).size

    # --- recent failures -------------------------------------------------------------------------------------------
    def faulty(self, key: str, group: PendingGroup, view: StoreView, now: Instant) -> dict[NodeId, int]:
        """The nodes where the group's tasks keep failing. The first call also reads the service's stored history."""
        service_id = group.service_id
        if service_id not in self._histories_read:
            self._histories_read.add(service_id)
            # New failures arrive as events; a service that has only waiting tasks has no history.
            if view.count_tasks_of_service(service_id) > len(group.tasks):
                for task in view.tasks_of_service(service_id):
                    if task.status.state > RUNNING:
                        self.failures.record(revision_key(service_id, task.revision), task)
                self.expire(now)  # the history may reach further back
        return self.failures.faulty(key)

    def expire(self, now: Instant) -> None:
        """Drop failures that are too old to count."""
        for node_id in self.failures.expire(now):
            self.fleet.touch(node_id)


def _keys(key: str) -> Iterable[str]:
    return (key,) if key else ()


def _matters(before: Node, after: Node) -> bool:
    """Whether a change of a node can affect placement."""
    return (
        before.status.state is not after.status.state
        or before.number != after.number
        or is_offer_changed(before, after)
    )
