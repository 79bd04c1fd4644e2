"""Predicts the effect of losing, draining or adding nodes, by running all of the leader's planners on a copy of the state.

Simulated time jumps from one decision to the next, and simulated agents obey instantly (see `simulated_agents.py`).
Only tasks on the affected nodes are reported, not unrelated activity. A lost node stops responding immediately, and the
managers detect this as usual after three heartbeat periods, or later if the leader is lost too. Without a quorum, they
make no decisions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Advance, Change, Create, Update
from swarm.model.ids import IdGenerator, Instant, NodeId, NodeNumber, ServiceId, TaskId, Version
from swarm.model.objects import Node, NodeStatus, Service, StoreObject, Task, TaskStatus, Volume
from swarm.model.states import Availability, NodeState, Role, TaskState
from swarm.model.store.node_names import format_node_name, format_task_name
from swarm.model.store.store import Store
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.ingress.nodes import list_ingress_nodes
from swarm.plan.members.quorum import (
    count_majority,
    describe_stop_wait,
    find_stop_obstacle,
    is_member_ready,
    list_node_obstacles,
)
from swarm.plan.nodes.fencing import describe_fence_wait
from swarm.plan.nodes.grace_period import get_replace_after_s
from swarm.plan.nodes.leases import LeaseTracker, compute_replacement_delay_s, get_strictest_spec, needs_fencing
from swarm.plan.nodes.liveness import (
    DISCOVERY_PERIOD_MIN_S,
    LEADER_DISCOVERY_PERIODS,
    MISSED_HEARTBEATS_MAX,
    UNKNOWN_NODE_MISSED_HEARTBEATS_MAX,
    compute_heartbeat_period,
)
from swarm.plan.planners import PLANNERS
from swarm.plan.slices import Slices
from swarm.plan.start_order.planner import StartOrderPlanner
from swarm.plan.store_copy import build_store_copy
from swarm.plan.volumes.file_holds import can_hold
from swarm.plan.volumes.local_state import list_untracked_state
from swarm.plan.volumes.recovery_sources import list_recovery_sources
from swarm.plan.volumes.ties import find_required_tie, list_task_ties
from swarm.plan.what_if.dry_run import DryRun
from swarm.plan.what_if.results import (
    PredictedFailover,
    PredictedOutage,
    PredictedTask,
    PredictedVolumeLoss,
    PredictedVolumeMove,
    WhatIfResult,
)
from swarm.plan.what_if.simulated_agents import SimulatedAgents

SIMULATION_ROUNDS_MAX = 2_000
"""The maximum number of simulation rounds. In each round, the planners run and then the agents report. Draining a full
node takes about ten rounds.
"""
SETTLING_TIME_S = 600.0
"""Seconds to keep simulating after the last node is declared lost. Restart delays and dependency waits have ended by then."""
STARTUP_TIME_MAX_S = 600.0
"""The longest observed task startup time, in seconds, that estimates take into account. A task that took longer is
assumed to have been blocked rather than starting.
"""
NO_QUORUM_MESSAGE = "the managers have no quorum, so the task is not replaced"
TASKS_PER_SLICE = 500


@frozen
class WhatIfScenario:
    """A what-if scenario: the nodes that are lost, drained and added, all at the same time."""

    lost: frozenset[NodeId] = frozenset()
    drained: frozenset[NodeId] = frozenset()
    added: tuple[Node, ...] = ()
    loses_leader: bool = False
    """Whether the leader is one of the lost nodes."""
    leader: NodeId | None = None


def predict_scenario(
    objects: Iterable[StoreObject], version: Version, scenario: WhatIfScenario, now: Instant, ids: IdGenerator
) -> Slices[WhatIfResult]:
    """Predict the effects of a scenario on a dump of the store. The simulation runs on its own copy of the state."""
    store = yield from build_store_copy(objects, version)
    managers = [node for node in store.nodes() if node.manager is not None]
    survivors = [node for node in managers if node.status.state is NodeState.READY and node.id not in scenario.lost]
    result = WhatIfResult(managers=len(managers), managers_left=len(survivors))
    result = _add_lost_proxies(result, store, scenario)
    result = evolve(result, member_obstacles=tuple(list_node_obstacles(store, scenario.drained, now)))
    before = [task for id in sorted(scenario.lost | scenario.drained) for task in _iter_active_tasks(store, id)]
    waiting = [task for task in store.pending_tasks() if task.is_live] if scenario.added else []
    running = {id: _list_running_tasks(store, id) for id in dict.fromkeys(task.service_id for task in before)}
    if not result.has_quorum:
        lost = [
            PredictedTask(
                format_task_name(store, task), format_node_name(store, task.node_id), "", text=NO_QUORUM_MESSAGE
            )
            for task in before
        ]
        result = evolve(result, tasks=_sort_outcomes(lost), outages=tuple(_find_outages(store, running, scenario, now)))
        return _add_lost_volumes(result, store, scenario, now)
    order = StartOrderPlanner(is_new_leader=scenario.loses_leader)
    planners = [order if planner is StartOrderPlanner else planner() for planner in PLANNERS]
    rehearsal = DryRun(store, planners, now, ids, quarantines=True)
    # Read this first: the reaper may delete the revisions of stopped tasks.
    left_behind = {task.id: tuple(map(str, list_untracked_state(store, task) if task.is_up else ())) for task in before}
    volumes = sorted(store.volumes.all(), key=lambda volume: volume.name)
    yield from _simulate_scenario(rehearsal, scenario, before)
    finishing = {task.id for task in before if _is_job_task_finishing(store, task, scenario)}
    before = [task for task in before if task.id not in finishing]
    tasks, ending, staying = yield from _collect_task_outcomes(store, before, left_behind, now)
    tasks += [_build_task_outcome(store, task, now) for task in waiting if (store.task(task.id) or task).node_id]
    tasks += _find_tasks_on_new_nodes(store, scenario.added, {task.id for task in waiting}, now)
    result = evolve(
        result,
        tasks=_sort_outcomes(tasks),
        ending=ending,
        staying=staying,
        finishing=len(finishing),
        failovers=tuple(_find_failovers(store, volumes, scenario, now)),
        moves=tuple(_find_volume_moves(store, volumes, scenario)),
        outages=tuple(_find_outages(store, running, scenario, now)),
    )
    return _add_lost_volumes(result, store, scenario, now)


def make_simulated_nodes(template: Node, count: int, highest_node_number: int, ids: IdGenerator) -> tuple[Node, ...]:
    """Return `count` empty worker nodes modeled on the node `template`, numbered after `highest_node_number`."""
    spec = evolve(template.spec, availability=Availability.ACTIVE, desired_role=Role.WORKER)
    return tuple(
        [
            evolve(
                template,
                id=NodeId(ids.new()),
                spec=spec,
                role=Role.WORKER,
                manager=None,
                number=NodeNumber(highest_node_number + index),
                status=NodeStatus(NodeState.READY),
                description=evolve(template.description, hostname=f"new-{index}"),
            )
            for index in range(1, count + 1)
        ]
    )


# --- the simulation ------------------------------------------------------------------------------------------------
def _simulate_scenario(dry_run: DryRun, scenario: WhatIfScenario, affected_tasks: Sequence[Task]) -> Iterator[None]:
    """Apply the scenario, and simulate until every affected task has either been replaced or turned out to be
    impossible to replace.
    """
    store, start_time = dry_run.store, dry_run.now
    cluster = store.cluster
    detections = _list_detections(store, scenario)
    down_after_s = [after_s for after_s, state, _ in detections if state is NodeState.DOWN]
    services = {task.service_id: store.service(task.service_id) for task in affected_tasks}
    waits = [get_replace_after_s(service.spec, cluster) or 0.0 for service in services.values() if service is not None]
    end = start_time + max([*down_after_s, *waits]) + SETTLING_TIME_S
    noticed = [(start_time + after_s, state, ids) for after_s, state, ids in detections if ids]
    lost_tasks = [task for task in affected_tasks if task.node_id in scenario.lost]
    leases = LeaseTracker(start_time)
    leases_end = sorted(
        {at for after_s in down_after_s for at in _compute_lease_expiries(store, lost_tasks, start_time, after_s)}
    )
    end = max([end, *(at + SETTLING_TIME_S for at in leases_end)])
    agents = SimulatedAgents(dry_run, store.tasks())
    yield from dry_run.settle_in_slices()  # the planners' first pass over the whole state
    if first := tuple(_build_initial_changes(store, scenario)):
        dry_run.commit([first])
        # On a real leader, all planners react to this commit concurrently, so a volume's target is chosen before the
        # scheduler has placed the replacements of other tasks. Choosing it afterward could give a different node.
        yield from dry_run.plan_concurrently()
    for _ in range(SIMULATION_ROUNDS_MAX):
        if noticed and noticed[0][0] <= dry_run.now:
            _, state, ids = noticed.pop(0)
            dry_run.commit([tuple(_build_node_state_changes(store, ids, state, dry_run.now))])
        yield from dry_run.settle_in_slices()
        if (yield from agents.advance_tasks()):
            continue
        if (
            not noticed
            and all(_is_task_outcome_final(store, task) for task in affected_tasks)
            and not _may_fail_over(store, scenario)
        ):
            return
        # Nothing more happens at this time, so jump to the next planner wakeup, node state change or lease expiry.
        coming = (dry_run.get_next_wakeup(), *(Instant(timestamp) for timestamp, _, _ in noticed), *leases_end)
        instants = [instant for instant in coming if instant is not None]
        if not instants or min(instants) > end:
            return
        dry_run.now = max(dry_run.now, min(instants))
        if leases_end and leases_end[0] <= dry_run.now and not (noticed and noticed[0][0] <= dry_run.now):
            del leases_end[0]
            status = TaskStatus(TaskState.ORPHANED, at=dry_run.now, applied_at=dry_run.now)
            nodes = [node for id in sorted(scenario.lost) if (node := store.node(id)) is not None]
            over = [task for node in nodes for task in leases.find_expired_tasks(store, node, dry_run.now, dry_run.now)]
            dry_run.commit([(Advance(task.id, status=status),) for task in over])


def _list_detections(store: Store, scenario: WhatIfScenario) -> list[tuple[float, NodeState, frozenset[NodeId]]]:
    """Return the state changes of the lost nodes as (delay in seconds, new state, nodes), earliest first.

    If the leader is lost, the delays are measured from the election of the next leader.
    """
    lost = scenario.lost
    if store.cluster is None:
        return [(0.0, NodeState.DOWN, lost)]
    period_s = compute_heartbeat_period(store.cluster.settings.heartbeat_period_s, sum(1 for _ in store.nodes()))
    silent_s = MISSED_HEARTBEATS_MAX * period_s
    if not scenario.loses_leader:
        return [(0.0, NodeState.DISCONNECTED, lost), (silent_s, NodeState.DOWN, lost)]
    period_s = max(period_s, DISCOVERY_PERIOD_MIN_S)
    sought_s, others = LEADER_DISCOVERY_PERIODS * period_s, lost - {scenario.leader}
    detections = [
        (sought_s, NodeState.DISCONNECTED, lost if sought_s < silent_s else others),
        (silent_s, NodeState.DOWN, lost - others),
        (UNKNOWN_NODE_MISSED_HEARTBEATS_MAX * period_s, NodeState.DOWN, others),
    ]
    return sorted(detections, key=lambda detection: detection[0])


def _compute_lease_expiries(
    store: Store, tasks: Iterable[Task], start_time: Instant, down_after_s: float
) -> set[Instant]:
    """Return the times at which the managers would mark the at-most-one tasks on lost nodes as orphaned."""
    expiries: set[Instant] = set()
    for task in tasks:
        if (spec := get_strictest_spec(store, task)) is not None and spec.at_most_one and not needs_fencing(task):
            wait_s = down_after_s + (get_replace_after_s(spec, store.cluster) or 0.0)
            expiries.add(Instant(start_time + max(compute_replacement_delay_s(task), wait_s)))
    return expiries


def _build_initial_changes(store: Store, scenario: WhatIfScenario) -> Iterator[Change]:
    for id in sorted(scenario.drained - scenario.lost):
        if (node := store.node(id)) is not None:
            yield Update(evolve(node, spec=evolve(node.spec, availability=Availability.DRAIN)))
    for node in scenario.added:
        yield Create(node)


def _build_node_state_changes(store: Store, ids: Iterable[NodeId], state: NodeState, now: Instant) -> Iterator[Change]:
    for id in sorted(ids):
        if (node := store.node(id)) is not None:
            yield Update(evolve(node, status=evolve(node.status, state=state, since=now)))


def _is_task_outcome_final(store: Store, task: Task) -> bool:
    """Return True if the task has been stopped, and each replacement is either running or cannot be scheduled."""
    now = store.task(task.id)
    if now is not None and now.is_live:
        return False
    is_held = any(can_hold(store, tie, task) for tie in list_task_ties(store, task))
    return all(
        other.status.state is TaskState.RUNNING or (not other.node_id and other.status.error and not is_held)
        for other in _find_replacements(store, task)
    )


def _may_fail_over(store: Store, scenario: WhatIfScenario) -> bool:
    """Return True if a failover may still happen: a lost node is still the primary node of a volume whose policy is to
    fail over to a replica.
    """
    return any(
        volume.copies.rule.on_loss is FailoverPolicy.COPY and not scenario.lost.isdisjoint(volume.nodes)
        for volume in store.volumes.all()
    )


# --- the results ---------------------------------------------------------------------------------------------------
def _add_lost_proxies(result: WhatIfResult, store: Store, scenario: WhatIfScenario) -> WhatIfResult:
    nodes = list_ingress_nodes(store) if store.routes.has_routes else []
    serving = [node.id for node in nodes if not node.status.state.is_unreachable and not node.description.proxy_error]
    lost = sorted(format_node_name(store, id) for id in serving if id in scenario.lost)
    return evolve(result, lost_proxies=tuple(lost), proxies_left=len(serving) - len(lost))


def _add_lost_volumes(result: WhatIfResult, store: Store, scenario: WhatIfScenario, now: Instant) -> WhatIfResult:
    """Fence all lost nodes in `store`, and return the result with what can then replace their remaining volumes."""
    nodes = [node for id in sorted(scenario.lost) if (node := store.node(id)) is not None]
    fenced = [evolve(it, status=evolve(it.status, state=NodeState.DOWN, since=now), fenced_at=now) for it in nodes]
    store.apply([(Update(node),) for node in fenced], Version(store.version + 1))
    losses = [
        PredictedVolumeLoss(format_node_name(store, node.id), source)
        for node in nodes
        for source in list_recovery_sources(store, node.id, now)
    ]
    return evolve(result, lost_volumes=tuple(sorted(losses, key=lambda it: it.origin)))


def _iter_active_tasks(store: Store, id: NodeId) -> Iterator[Task]:
    for task in store.tasks_of_node(id):
        if task.is_live and task.status.state <= TaskState.RUNNING:
            yield task


def _is_job_task_finishing(store: Store, task: Task, scenario: WhatIfScenario) -> bool:
    """Return whether the task belongs to a job or is a one-off task, and a drain has left it running."""
    after = store.task(task.id)
    may_finish = task.job_iteration is not None or task.one_off is not None
    return may_finish and task.node_id not in scenario.lost and after is not None and after.is_live


def _find_replacements(store: Store, task: Task) -> list[Task]:
    """Return the other live tasks in the task's slot. A one-off task or a task of a global service has none."""
    service = store.service(task.service_id)
    if service is None or task.one_off or not (task.slot or service.spec.format_task_suffix(task.slot, "")):
        return []
    slots = store.slots_of_service(task.service_id)
    return [other for other in slots.get(task.slot, ()) if other.is_live and other.id != task.id]


def _collect_task_outcomes(
    store: Store, affected_tasks: Sequence[Task], left_behind: Mapping[TaskId, tuple[str, ...]], now: Instant
) -> Slices[tuple[list[PredictedTask], int, int]]:
    tasks: list[PredictedTask] = []
    ending = staying = 0
    for number, task in enumerate(affected_tasks, 1):
        after = store.task(task.id)
        successors = _find_replacements(store, task)
        if successors:
            fate = _build_task_outcome(store, successors[-1], now, format_node_name(store, task.node_id))
            tasks.append(evolve(fate, left_behind=left_behind[task.id]) if fate.to else fate)
        elif after is not None and after.is_live and after.one_off is None and _waits_for_lost_node(store, after):
            source = format_node_name(store, task.node_id)
            text = f"no other node can take it, so it waits until {source} returns or is fenced"
            tasks.append(PredictedTask(format_task_name(store, task), source, "", text=text))
        elif after is not None and after.is_up and after.reason is not None and find_required_tie(store, after):
            source = format_node_name(store, task.node_id)
            tasks.append(PredictedTask(format_task_name(store, task), source, "", text=after.reason.text))
        elif after is not None and _is_drained(store, task) and (obstacle := find_stop_obstacle(store, after, now)):
            source, text = format_node_name(store, task.node_id), f"keeps running: {describe_stop_wait(obstacle)}"
            tasks.append(PredictedTask(format_task_name(store, task), source, "", text=text))
        elif after is not None and after.is_live:
            staying += 1
        else:
            ending += 1
        if number % TASKS_PER_SLICE == 0:
            yield
    return tasks, ending, staying


def _is_drained(store: Store, task: Task) -> bool:
    node = store.node(task.node_id)
    return node is not None and node.spec.availability is Availability.DRAIN


def _waits_for_lost_node(store: Store, task: Task) -> bool:
    node = store.node(task.node_id)
    return needs_fencing(task) and node is not None and node.status.state.is_unreachable


def _build_task_outcome(store: Store, task: Task, start_time: Instant, origin: str = "") -> PredictedTask:
    now = store.task(task.id) or task
    if not now.node_id:
        return PredictedTask(
            format_task_name(store, now), origin, "", text=now.status.error or "no suitable node has been found yet"
        )
    if fence := describe_fence_wait(store, now):
        return PredictedTask(format_task_name(store, now), origin, "", text=fence)
    after_s = max(0.0, _get_start_time(now) - start_time)
    return PredictedTask(
        format_task_name(store, now),
        origin,
        format_node_name(store, now.node_id),
        after_s,
        now.reason.text if now.reason else "",
    )


def _find_failovers(
    store: Store, old_volumes: Iterable[Volume], scenario: WhatIfScenario, now: Instant
) -> Iterator[PredictedFailover]:
    """Yield the predicted failovers: the volumes whose primary has moved from a lost node to a node that held only a
    replica.
    """
    for volume in old_volumes:
        after = store.volumes.get_by_name(volume.name)
        if after is not None and len(volume.nodes) == 1 and volume.nodes[0] in scenario.lost:
            for copy in volume.copies.kept:
                if copy.node_id in after.nodes:
                    origin, target = format_node_name(store, volume.nodes[0]), format_node_name(store, copy.node_id)
                    yield PredictedFailover(volume.name, origin, target, max(0.0, now - copy.at))


def _find_volume_moves(
    store: Store, old_volumes: Iterable[Volume], scenario: WhatIfScenario
) -> Iterator[PredictedVolumeMove]:
    """Yield the volumes that were on drained nodes, and where each one is now."""
    for volume in old_volumes:
        after = store.volumes.get_by_name(volume.name) or volume
        target = next((format_node_name(store, id) for id in after.nodes if id not in volume.nodes), "")
        for id in volume.nodes:
            if id in scenario.drained - scenario.lost:
                yield PredictedVolumeMove(volume.name, format_node_name(store, id), target)


def _find_tasks_on_new_nodes(
    store: Store, added_nodes: Iterable[Node], excluded_ids: set[str], now: Instant
) -> list[PredictedTask]:
    """Return the outcomes of the tasks that start only because nodes were added."""
    tasks = [
        task
        for node in added_nodes
        for task in store.tasks_of_node(node.id)
        if task.is_live and task.id not in excluded_ids
    ]
    return [_build_task_outcome(store, task, now) for task in tasks]


def _list_running_tasks(store: Store, id: ServiceId) -> list[Task]:
    return [task for task in store.tasks_of_service(id) if task.is_up]


def _find_outages(
    store: Store, running_tasks: dict[ServiceId, list[Task]], scenario: WhatIfScenario, now: Instant
) -> Iterator[PredictedOutage]:
    """Yield an outage for each service that lost all of its healthy tasks or, if it had none, all of its running tasks.
    A service with members needs a majority.
    """
    for id, tasks in running_tasks.items():
        if (service := store.service(id)) is not None and service.spec.members is not None:
            yield from _find_majority_loss(store, service, tasks, scenario)
            continue
        needed = [task for task in tasks if task.is_healthy] or tasks
        if needed and all(task.node_id in scenario.lost for task in needed):
            service, former = store.service(id), {task.id for task in tasks}
            starts = [_get_start_time(task) for task in _list_running_tasks(store, id) if task.id not in former]
            seconds = min(starts) - now + _estimate_startup_s(tasks) if starts else None
            yield PredictedOutage(service.spec.name if service is not None else id, seconds)


def _find_majority_loss(
    store: Store, service: Service, tasks: Sequence[Task], scenario: WhatIfScenario
) -> Iterator[PredictedOutage]:
    """Yield an outage if the scenario's losses leave too few ready members. Replacements cannot form a majority."""
    left = [task for task in tasks if task.node_id not in scenario.lost]
    ready = {task.slot for task in left if is_member_ready(store, task)}
    if len(left) < len(tasks) and len(ready) < count_majority(service):
        yield PredictedOutage(service.spec.name, None, lacks_majority=True)


def _estimate_startup_s(tasks: Sequence[Task]) -> float:
    """Estimate how many seconds a task of the service takes to start."""
    took = [_get_start_time(task) - max(task.created_at, task.start_after) for task in tasks]
    return min((seconds for seconds in took if 0.0 <= seconds <= STARTUP_TIME_MAX_S), default=0.0)


def _get_start_time(task: Task) -> Instant:
    return task.status.running_at or task.status.applied_at  # `running_at` may not be set in the first RUNNING status


def _sort_outcomes(tasks: Iterable[PredictedTask]) -> tuple[PredictedTask, ...]:
    """Sort the tasks by service name, then by slot number or node name."""

    def make_sort_key(task: PredictedTask) -> tuple[str, int, str]:
        service, _, part = task.name.rpartition(".")
        return service, int(part) if part.isdecimal() else 0, part

    return tuple(sorted(tasks, key=make_sort_key))
