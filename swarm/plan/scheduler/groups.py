"""Schedules task groups. A group consists of the pending tasks of one revision of a service."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from attrs import evolve

from swarm.model.ids import Instant, TaskId
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import COMPLETE, PENDING
from swarm.plan.scheduler import report
from swarm.plan.scheduler.by_volume import describe_affinity_failure, group_by_affinity, record_volume_claims
from swarm.plan.scheduler.filters import format_no_node_error
from swarm.plan.scheduler.memory import AffinityScan, PendingGroup
from swarm.plan.scheduler.one_off_exclusion import describe_replica_wait
from swarm.plan.scheduler.place import GroupPlacer
from swarm.plan.scheduler.pools import GroupNodeCounts, NodePool
from swarm.plan.scheduler.prefetched import place_on_prefetching_nodes
from swarm.plan.scheduler.requirements import PlacementDemand
from swarm.plan.scheduler.sidecars import get_network_owner, has_node_affinity
from swarm.plan.scheduler.turn import SchedulerRun
from swarm.plan.volumes.copied_paths import describe_copy_wait
from swarm.plan.volumes.placement import VolumeAffinity
from swarm.plan.volumes.ties import TieFinder

PENDING_REASON_UPDATE_INTERVAL_S = 1.0
"""The minimum number of seconds between updates to the reason why a blocked group is pending."""
SHARED_POOL_TASKS_MAX = 4096
"""The task count above which a service's tasks are always placed using a dedicated node pool. See `_uses_shared_pool`."""
SHARED_POOL_TASKS_MIN = 16
"""The task count up to which a service always uses a shared node pool. See `_uses_shared_pool`."""


def place_group(scheduler_run: SchedulerRun, key: str, group: PendingGroup) -> bool:
    """Assign the group's tasks to candidate nodes.

    Return False if the plan's work budget ran out before the group was finished.
    """
    view, memory = scheduler_run.view, scheduler_run.memory
    revision = view.revision(group.service_id, group.revision)
    service = view.service(group.service_id)
    if revision is None or service is None:
        memory.forget(key)
        return True
    if has_node_affinity(view, revision.spec) or group.scan or _has_tied_task(scheduler_run, group, revision.spec):
        return _place_with_affinity(scheduler_run, key, group, revision.spec)
    if describe_replica_wait(view, service) or describe_copy_wait(view, service, revision.spec):
        return _place_with_affinity(scheduler_run, key, group, revision.spec)  # no node is allowed meanwhile
    if service.update_status is not None and place_on_prefetching_nodes(scheduler_run, group, revision.spec):
        return False
    demand = memory.get_demand(revision.spec, view)
    candidates = _get_candidate_pool(scheduler_run, key, group, demand)
    if candidates is None:
        return False
    pool, node_counts = candidates
    pour = GroupPlacer(pool, demand, node_counts)
    everything = _place_pending_tasks(scheduler_run, group, pour)
    pour.close()
    if not everything:
        memory.blocked.pop(key, None)
        return False
    if not group.tasks:
        memory.forget(key)
        return True
    return _mark_group_blocked(scheduler_run, key, group, pour)


def _has_tied_task(scheduler_run: SchedulerRun, group: PendingGroup, spec: ServiceSpec) -> bool:
    """Return whether untracked state may restrict one of the tasks that this plan would place."""
    view = scheduler_run.view
    if type(spec.task.runtime) is not ContainerSpec:
        return False
    finder = TieFinder(view, spec, group.service_id, scheduler_run.memory.in_flight)
    tasks = filter(None, map(view.task, group.list_next_tasks(scheduler_run.changes_left)))
    return any(finder.list_ties(task.slot) for task in tasks)


def _place_with_affinity(scheduler_run: SchedulerRun, key: str, group: PendingGroup, spec: ServiceSpec) -> bool:
    """Assign tasks that are tied to specific nodes, for example by their volumes.

    Return False if the plan's work budget ran out before the group was finished. Every task is examined, because a task
    may fit even if the previous task did not. A call that exhausts the work budget has always made progress, and the
    next call resumes where it stopped.
    """
    view, memory, service = scheduler_run.view, scheduler_run.memory, scheduler_run.view.service(group.service_id)
    assert service is not None, "the service must exist; the caller checks this"
    if group.scan is None:
        may_explain = group.explained_at + PENDING_REASON_UPDATE_INTERVAL_S <= scheduler_run.now
        group.scan = AffinityScan(dict.fromkeys(group.list_next_tasks(len(group.tasks))), memory.wakeups, may_explain)
    scan = group.scan
    memory.blocked[key] = None  # so that events which free a node cause a wakeup during the scan
    node_counts = _load_group_counts(scheduler_run, group)
    node_counts.set_faults(memory.find_faulty_nodes(key, group, view, scheduler_run.now), memory.fleet)
    ids = list(islice(scan.left, scheduler_run.changes_left))
    waiting = _filter_pending_tasks(scheduler_run, group, [id for id in ids if id in group.tasks])
    for id in {*ids} - {task.id for task in waiting}:
        del scan.left[id]
    claims, now = scheduler_run.claims, scheduler_run.now
    for tasks, affinity in group_by_affinity(view, service, spec, waiting, claims, memory.in_flight, now):
        if affinity is not None and affinity.expires_at is not None:
            scan.expires_at = min(affinity.expires_at, scan.expires_at or affinity.expires_at)
        pour = prepare_placer(scheduler_run, memory.get_demand(spec, view), affinity, node_counts)
        if pour is None:
            return False
        placed = _assign_tasks(scheduler_run, group, tasks, pour)
        for task in tasks[:placed]:
            record_volume_claims(view, scheduler_run.claims, service, spec, task, memory.in_flight[task.id])
        if placed < len(tasks) and affinity and affinity.is_tie and affinity.nodes & {*memory.in_flight.values()}:
            memory.wakeups += 1  # the tie was judged without this plan's assignments, so scan again
        elif placed < len(tasks) and scan.may_explain:
            blocked = () if affinity else report.summarize_blocked_nodes(pour)
            error = (
                describe_affinity_failure(view, affinity, pour.demand, memory.fleet, service)
                if affinity
                else format_no_node_error(blocked)
            )
            for task in tasks[placed:]:
                scheduler_run.explain(task, error, TaskReason(ReasonCode.NO_NODE, error, blocked))
        pour.close()
        for task in tasks:
            del scan.left[task.id]
        if scheduler_run.nodes_left <= 0:
            break
    if scan.left:
        return False
    _finish_affinity_scan(scheduler_run, key, group, spec, scan)
    return True


def prepare_placer(
    scheduler_run: SchedulerRun, demand: PlacementDemand, affinity: VolumeAffinity | None, node_counts: GroupNodeCounts
) -> GroupPlacer | None:
    """Return a `GroupPlacer` for the group, restricted to the nodes of `affinity` if that is given.

    Return None if the nodes could not all be filtered in this scheduler run.
    """
    if affinity is None:
        pool = scheduler_run.memory.get_shared_pool(demand.need)
        scheduler_run.nodes_left -= pool.catch_up(scheduler_run.view, max(1, scheduler_run.nodes_left))
        return GroupPlacer(pool, demand, node_counts) if pool.is_current else None
    # This pool is not cached. Each slot can have another one, and they would evict each other before they are used.
    demand = evolve(demand, need=evolve(demand.need, stay=affinity))
    pool = NodePool(PlacementDemand(demand.need), scheduler_run.memory.fleet)
    scheduler_run.nodes_left -= pool.catch_up(scheduler_run.view, len(affinity.nodes) + 1)
    return GroupPlacer(pool, demand, node_counts)


def _finish_affinity_scan(
    scheduler_run: SchedulerRun, key: str, group: PendingGroup, spec: ServiceSpec, scan: AffinityScan
) -> None:
    """Finish a scan of a group's tasks that have node affinities. Forget the group if all its tasks were placed;
    otherwise keep it for a retry.
    """
    memory, group.scan = scheduler_run.memory, None
    if not group.tasks:
        memory.forget(key)
        return
    if scan.may_explain:
        group.explained_at = scheduler_run.now
    memory.queue.pop(key, None)
    # No timer runs during a scan: it would count as a wakeup, and a slow scan would then repeat forever.
    if scan.wakeups != memory.wakeups:
        memory.queue[key] = None  # behind the other groups
    elif get_network_owner(spec):  # no event signals that the network's owner was placed, so poll
        scheduler_run.wake[key] = Instant(scheduler_run.now + PENDING_REASON_UPDATE_INTERVAL_S)
    elif not scan.may_explain:
        scheduler_run.wake[key] = Instant(group.explained_at + PENDING_REASON_UPDATE_INTERVAL_S)
    elif scan.expires_at is not None:
        scheduler_run.wake[key] = scan.expires_at


def _get_candidate_pool(
    scheduler_run: SchedulerRun, key: str, group: PendingGroup, demand: PlacementDemand
) -> tuple[NodePool, GroupNodeCounts] | None:
    """Return the group's up-to-date node pool and its task counts per node. Return None if the pool could not be fully
    updated in this scheduler run.
    """
    view, memory = scheduler_run.view, scheduler_run.memory
    faults = memory.find_faulty_nodes(key, group, view, scheduler_run.now)
    pool = memory.get_group_pool(key)
    if pool is None and _uses_shared_pool(scheduler_run, group):
        pool, node_counts = memory.get_shared_pool(demand.need), _load_group_counts(scheduler_run, group)
    else:
        if pool is None:
            pool = memory.create_group_pool(key, demand, GroupNodeCounts(group.service_id))
        assert pool.group is not None, "a per-group pool must have its group set"
        node_counts = pool.group
    # Set the faults before the pool catches up. Otherwise a node whose failures have expired would keep its low rank.
    node_counts.set_faults(faults, memory.fleet)
    scheduler_run.nodes_left -= pool.catch_up(view, scheduler_run.nodes_left)
    return None if scheduler_run.nodes_left <= 0 else (pool, node_counts)


def _uses_shared_pool(scheduler_run: SchedulerRun, group: PendingGroup) -> bool:
    """Return True if the group should use a shared node pool rather than a dedicated pool.

    A shared pool requires reading the service's tasks, while building a dedicated pool requires examining every node.
    The cheaper option is chosen.
    """
    tasks = scheduler_run.view.count_tasks_of_service(group.service_id)
    return tasks <= max(SHARED_POOL_TASKS_MIN, min(SHARED_POOL_TASKS_MAX, len(scheduler_run.memory.fleet) // 4))


def _load_group_counts(scheduler_run: SchedulerRun, group: PendingGroup) -> GroupNodeCounts:
    """Return the per-node task counts of a small service, found by reading its tasks."""
    node_counts = GroupNodeCounts(group.service_id)
    if scheduler_run.view.count_tasks_of_service(group.service_id) > len(group.tasks):
        tasks = scheduler_run.view.tasks_of_service(group.service_id)
        node_set = scheduler_run.memory.fleet
        for node_id in dict.fromkeys(task.node_id for task in tasks if task.node_id):
            capacity = node_set.get(node_id)
            if capacity is not None:
                node_counts.load_count(capacity, scheduler_run.view)
    return node_counts


def _place_pending_tasks(scheduler_run: SchedulerRun, group: PendingGroup, placer: GroupPlacer) -> bool:
    """Place the group's next tasks. Return True if no task remains or no remaining task fits on any node, and False if
    the work budget ran out.
    """
    _assign_tasks(
        scheduler_run,
        group,
        _filter_pending_tasks(scheduler_run, group, group.list_next_tasks(scheduler_run.changes_left)),
        placer,
    )
    return not group.tasks or placer.is_full


def _filter_pending_tasks(scheduler_run: SchedulerRun, group: PendingGroup, ids: Sequence[TaskId]) -> list[Task]:
    """Return the tasks in `ids` that are still pending, and remove the others from the group."""
    task_of = scheduler_run.view.task
    tasks: list[Task] = []
    for id in ids:
        task = task_of(id)
        if task is None or task.status.state > PENDING or task.desired > COMPLETE:
            group.drop(id)
        else:
            tasks.append(task)
    return tasks


def _assign_tasks(scheduler_run: SchedulerRun, group: PendingGroup, tasks: Sequence[Task], placer: GroupPlacer) -> int:
    """Assign these tasks to nodes, in order, until no node fits. Return the number of tasks assigned."""
    placed = report.PlacementReasons(placer.pool).get_reason
    choices = placer.claim_nodes(len(tasks))
    for task, (capacity, replicas, active, claimed) in zip(tasks, choices, strict=False):
        scheduler_run.assign(
            task, capacity.node.id, scheduler_run.assigned, claimed, placed(capacity, replicas, active)
        )
        group.drop(task.id)
    return len(choices)


def _mark_group_blocked(scheduler_run: SchedulerRun, key: str, group: PendingGroup, placer: GroupPlacer) -> bool:
    """Mark a group as blocked because no node can run its tasks, so that it is retried later.

    The tasks' pending reason is updated at most once a second. Return False if the work budget ran out before every
    task's reason was updated.
    """
    memory = scheduler_run.memory
    memory.blocked[key] = None
    blocked = report.summarize_blocked_nodes(placer)
    error = format_no_node_error(blocked)
    reason = TaskReason(ReasonCode.NO_NODE, error, blocked)
    if group.reason != reason:
        may_explain_at = Instant(group.explained_at + PENDING_REASON_UPDATE_INTERVAL_S)
        if group.reason is not None and scheduler_run.now < may_explain_at:
            scheduler_run.wake[key] = may_explain_at
            memory.queue.pop(key, None)
            return True
        group.error, group.reason, group.unexplained = error, reason, dict(group.tasks)
    if group.unexplained:
        for id in list(group.unexplained):
            task = scheduler_run.view.task(id) if id in group.tasks else None
            if task is not None:
                if scheduler_run.changes_left <= 0:
                    return False
                scheduler_run.explain(task, group.error, reason)
            del group.unexplained[id]
        group.explained_at = scheduler_run.now
    memory.queue.pop(key, None)
    return True
