"""Predicts the effect of losing, draining or adding nodes, by running all of the leader's planners on a copy of the state.

Time jumps from one decision to the next, and nodes do at once what they are told (`simulated_agents.py`). Only the
tasks of those machines are reported, not what goes on anyway. A lost machine falls silent now; the managers find that
out as they always do, after three heartbeats, or later if the leader is lost too. Without a quorum they decide nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from attrs import evolve, frozen

from swarm.model.changes import Advance, Change, Create, Update
from swarm.model.ids import Ids, Instant, NodeId, NodeNumber, ServiceId, TaskId, Version
from swarm.model.objects import Cluster, Node, NodeStatus, StoreObject, Task, TaskStatus, Volume
from swarm.model.specs import ServiceSpec
from swarm.model.states import Availability, NodeState, Role, TaskState
from swarm.model.store.node_names import node_name, task_name
from swarm.model.store.store import Store
from swarm.model.volumes.replicas import OnLoss
from swarm.plan.nodes.grace_period import patience_s
from swarm.plan.nodes.leases import SUCCESSOR_AFTER_S, Leases
from swarm.plan.nodes.liveness import (
    FINDING_PERIOD_S_MIN,
    FINDING_PERIODS,
    GRACE_PERIODS,
    GRACE_PERIODS_UNKNOWN,
    period_for,
)
from swarm.plan.planners import PLANNERS
from swarm.plan.slices import Slices
from swarm.plan.start_order.planner import OrderPlanner
from swarm.plan.volumes.local_state import untracked_state
from swarm.plan.what_if.dry_run import Rehearsal
from swarm.plan.what_if.results import ForeseenFailover, ForeseenMove, ForeseenTask, Foresight, Outage
from swarm.plan.what_if.service_preview import copied
from swarm.plan.what_if.simulated_agents import Agents

ROUNDS_MAX = 2_000
"""Decisions followed by what the nodes do. A drain of a full node needs some ten."""
SETTLING_S = 600.0
"""How long to go on after the last machine was given up: restart delays and waiting services are over by then."""
START_S_MAX = 600.0
"""A longer start of an earlier task says nothing: it waited for something."""
NO_QUORUM = "the managers have no quorum, so nobody replaces it"
SLICE = 500


@frozen
class Happening:
    """What is assumed to happen, all at once."""

    lost: frozenset[NodeId] = frozenset()
    drained: frozenset[NodeId] = frozenset()
    added: tuple[Node, ...] = ()
    loses_leader: bool = False
    """The leader is among the lost ones."""


def foresee(
    objects: Iterable[StoreObject], version: Version, happening: Happening, now: Instant, ids: Ids
) -> Slices[Foresight]:
    """What would happen to a dumped state. Shares no data with it."""
    store = yield from copied(objects, version)
    managers = [node for node in store.nodes() if node.manager is not None]
    left = [node for node in managers if node.status.state is NodeState.READY and node.id not in happening.lost]
    found = Foresight(managers=len(managers), managers_left=len(left))
    before = [task for id in sorted(happening.lost | happening.drained) for task in _held(store, id)]
    waiting = [task for task in store.pending_tasks() if task.is_live] if happening.added else []
    running = {id: _running(store, id) for id in dict.fromkeys(task.service_id for task in before)}
    if not found.has_quorum:
        lost = [
            ForeseenTask(task_name(store, task), node_name(store, task.node_id), "", text=NO_QUORUM) for task in before
        ]
        return evolve(found, tasks=_sorted(lost), outages=tuple(_outages(store, running, happening, now)))
    order = OrderPlanner(is_new_leader=happening.loses_leader)
    planners = [order if planner is OrderPlanner else planner() for planner in PLANNERS]
    rehearsal = Rehearsal(store, planners, now, ids, quarantines=True)
    # Read this first: the reaper may delete the revisions of stopped tasks.
    left_behind = {task.id: tuple(map(str, untracked_state(store, task) if task.is_up else ())) for task in before}
    volumes = sorted(store.volumes.all(), key=lambda volume: volume.name)
    yield from _play(rehearsal, happening, before)
    finishing = {task.id for task in before if _is_finishing(store, task, happening)}
    before = [task for task in before if task.id not in finishing]
    tasks, ending, staying = yield from _fates(store, before, left_behind, now)
    tasks += [_fate(store, task, now) for task in waiting if (store.task(task.id) or task).node_id]
    tasks += _newcomers(store, happening.added, {task.id for task in waiting}, now)
    return evolve(
        found,
        tasks=_sorted(tasks),
        ending=ending,
        staying=staying,
        finishing=len(finishing),
        failovers=tuple(_failovers(store, volumes, happening, now)),
        moves=tuple(_moves(store, volumes, happening)),
        outages=tuple(_outages(store, running, happening, now)),
    )


def newcomers(like: Node, count: int, taken: int, ids: Ids) -> tuple[Node, ...]:
    """Machines like this one, as workers without tasks. `taken` is the greatest number of a node."""
    spec = evolve(like.spec, availability=Availability.ACTIVE, desired_role=Role.WORKER)
    return tuple(
        [
            evolve(
                like,
                id=NodeId(ids.new()),
                spec=spec,
                role=Role.WORKER,
                manager=None,
                number=NodeNumber(taken + at),
                status=NodeStatus(NodeState.READY),
                description=evolve(like.description, hostname=f"new-{at}"),
            )
            for at in range(1, count + 1)
        ]
    )


# --- the rehearsal -------------------------------------------------------------------------------------------------
def _play(rehearsal: Rehearsal, happening: Happening, before: Sequence[Task]) -> Iterator[None]:
    """Have it happen, and go on until the tasks of those machines have a place or no hope."""
    store, began = rehearsal.store, rehearsal.now
    cluster = store.cluster
    missed_s, silent_s = _noticed_s(store, happening)
    services = {task.service_id: store.service(task.service_id) for task in before}
    waits = [patience_s(service.spec, cluster) or 0.0 for service in services.values() if service is not None]
    end = began + max([silent_s, *waits]) + SETTLING_S
    noticed = [(began + missed_s, NodeState.DISCONNECTED), (began + silent_s, NodeState.DOWN)] if happening.lost else []
    specs = {(it.service_id, it.revision): store.spec_of(it) for it in before if it.node_id in happening.lost}
    leases, leases_end = Leases(began), sorted(_leases_end(specs.values(), cluster, began, silent_s))
    agents = Agents(rehearsal, store.tasks())
    yield from rehearsal.settling()  # the planners' first pass over the whole state
    if first := tuple(_first(store, happening)):
        rehearsal.commit([first])
        # A leader's planners all react to this one commit concurrently. The target of a volume is therefore chosen before
        # the scheduler has placed the replacements of other tasks, and choosing it afterwards could name another node.
        yield from rehearsal.plan_concurrently()
    for _ in range(ROUNDS_MAX):
        if noticed and noticed[0][0] <= rehearsal.now:
            rehearsal.commit([tuple(_with_state(store, happening.lost, noticed.pop(0)[1], rehearsal.now))])
        yield from rehearsal.settling()
        if (yield from agents.obey()):
            continue
        if not noticed and all(_is_settled(store, task) for task in before) and not _may_fail_over(store, happening):
            return
        coming = (rehearsal.next_wake(), *(Instant(at) for at, _ in noticed), *leases_end)
        instants = [instant for instant in coming if instant is not None]
        if not instants or min(instants) > end:
            return
        rehearsal.now = max(rehearsal.now, min(instants))
        if leases_end and leases_end[0] <= rehearsal.now and not (noticed and noticed[0][0] <= rehearsal.now):
            del leases_end[0]
            status = TaskStatus(TaskState.ORPHANED, at=rehearsal.now, applied_at=rehearsal.now)
            nodes = [node for id in sorted(happening.lost) if (node := store.node(id)) is not None]
            over = [task for node in nodes for task in leases.ended(store, node, rehearsal.now, rehearsal.now)]
            rehearsal.commit([(Advance(task.id, status=status),) for task in over])


def _noticed_s(store: Store, happening: Happening) -> tuple[float, float]:
    """Seconds after which a lost machine counts as DISCONNECTED, and as DOWN."""
    if store.cluster is None:
        return 0.0, 0.0
    period_s = period_for(store.cluster.settings.heartbeat_period_s, sum(1 for _ in store.nodes()))
    if not happening.loses_leader:
        return 0.0, GRACE_PERIODS * period_s
    period_s = max(period_s, FINDING_PERIOD_S_MIN)
    return FINDING_PERIODS * period_s, GRACE_PERIODS_UNKNOWN * period_s


def _leases_end(
    specs: Iterable[ServiceSpec | None], cluster: Cluster | None, began: Instant, silent_s: float
) -> set[Instant]:
    """When the managers give up the tasks of lost machines that must never run twice."""
    waits = [patience_s(spec, cluster) for spec in specs if spec is not None and spec.at_most_one]
    return {Instant(began + max(SUCCESSOR_AFTER_S, silent_s + (wait_s or 0.0))) for wait_s in waits}


def _first(store: Store, happening: Happening) -> Iterator[Change]:
    for id in sorted(happening.drained - happening.lost):
        if (node := store.node(id)) is not None:
            yield Update(evolve(node, spec=evolve(node.spec, availability=Availability.DRAIN)))
    for node in happening.added:
        yield Create(node)


def _with_state(store: Store, ids: Iterable[NodeId], state: NodeState, now: Instant) -> Iterator[Change]:
    for id in sorted(ids):
        if (node := store.node(id)) is not None:
            yield Update(evolve(node, status=evolve(node.status, state=state, since=now)))


def _is_settled(store: Store, task: Task) -> bool:
    """Whether the task has ended, and its successor runs or waits for a node in vain."""
    now = store.task(task.id)
    if now is not None and now.is_live:
        return False
    return all(
        other.status.state is TaskState.RUNNING or (not other.node_id and other.status.error)
        for other in _successors(store, task)
    )


def _may_fail_over(store: Store, happening: Happening) -> bool:
    """Return whether a lost node is still the primary of a volume that fails over as soon as a task needs it."""
    return any(
        volume.copies.rule.on_loss is OnLoss.COPY and not happening.lost.isdisjoint(volume.nodes)
        for volume in store.volumes.all()
    )


# --- the answer ----------------------------------------------------------------------------------------------------
def _held(store: Store, id: NodeId) -> Iterator[Task]:
    for task in store.tasks_of_node(id):
        if task.is_live and task.status.state <= TaskState.RUNNING:
            yield task


def _is_finishing(store: Store, task: Task, happening: Happening) -> bool:
    """Return whether the task belongs to a job, and a drain has left it running."""
    after = store.task(task.id)
    return task.job_iteration is not None and task.node_id not in happening.lost and after is not None and after.is_live


def _successors(store: Store, task: Task) -> list[Task]:
    """The other live tasks of its slot. A task of a global service has none."""
    service = store.service(task.service_id)
    if service is None or not (task.slot or service.spec.part(task.slot, "")):
        return []
    slots = store.slots_of_service(task.service_id)
    return [other for other in slots.get(task.slot, ()) if other.is_live and other.id != task.id]


def _fates(
    store: Store, before: Sequence[Task], left_behind: Mapping[TaskId, tuple[str, ...]], now: Instant
) -> Slices[tuple[list[ForeseenTask], int, int]]:
    tasks: list[ForeseenTask] = []
    ending = staying = 0
    for number, task in enumerate(before, 1):
        after = store.task(task.id)
        successors = _successors(store, task)
        if successors:
            fate = _fate(store, successors[-1], now, node_name(store, task.node_id))
            tasks.append(evolve(fate, left_behind=left_behind[task.id]) if fate.to else fate)
        elif after is not None and after.is_live:
            staying += 1
        else:
            ending += 1
        if number % SLICE == 0:
            yield
    return tasks, ending, staying


def _fate(store: Store, task: Task, began: Instant, origin: str = "") -> ForeseenTask:
    now = store.task(task.id) or task
    if not now.node_id:
        return ForeseenTask(task_name(store, now), origin, "", text=now.status.error or "no node was found yet")
    after_s = max(0.0, _started_at(now) - began)
    return ForeseenTask(
        task_name(store, now), origin, node_name(store, now.node_id), after_s, now.reason.text if now.reason else ""
    )


def _failovers(
    store: Store, before: Iterable[Volume], happening: Happening, now: Instant
) -> Iterator[ForeseenFailover]:
    """Yield the volumes of lost nodes whose primary is now a node that had only a replica."""
    for volume in before:
        after = store.volumes.named(volume.name)
        if after is not None and len(volume.nodes) == 1 and volume.nodes[0] in happening.lost:
            for copy in volume.copies.kept:
                if copy.node_id in after.nodes:
                    origin, target = node_name(store, volume.nodes[0]), node_name(store, copy.node_id)
                    yield ForeseenFailover(volume.name, origin, target, max(0.0, now - copy.at))


def _moves(store: Store, before: Iterable[Volume], happening: Happening) -> Iterator[ForeseenMove]:
    """Yield the volumes that were on drained nodes, and where each one is now."""
    for volume in before:
        after = store.volumes.named(volume.name) or volume
        target = next((node_name(store, id) for id in after.nodes if id not in volume.nodes), "")
        for id in volume.nodes:
            if id in happening.drained - happening.lost:
                yield ForeseenMove(volume.name, node_name(store, id), target)


def _newcomers(store: Store, added: Iterable[Node], known: set[str], now: Instant) -> list[ForeseenTask]:
    """Tasks that only start since there are new nodes."""
    tasks = [task for node in added for task in store.tasks_of_node(node.id) if task.is_live and task.id not in known]
    return [_fate(store, task, now) for task in tasks]


def _running(store: Store, id: ServiceId) -> list[Task]:
    return [task for task in store.tasks_of_service(id) if task.is_up]


def _outages(
    store: Store, running: dict[ServiceId, list[Task]], happening: Happening, now: Instant
) -> Iterator[Outage]:
    """Services all of whose running tasks were lost."""
    for id, tasks in running.items():
        if tasks and all(task.node_id in happening.lost for task in tasks):
            service, former = store.service(id), {task.id for task in tasks}
            starts = [_started_at(task) for task in _running(store, id) if task.id not in former]
            seconds = min(starts) - now + _usual_start_s(tasks) if starts else None
            yield Outage(service.spec.name if service is not None else id, seconds)


def _usual_start_s(tasks: Sequence[Task]) -> float:
    """How long a task of the service takes to start."""
    took = [_started_at(task) - max(task.created_at, task.start_after) for task in tasks]
    return min((seconds for seconds in took if 0.0 <= seconds <= START_S_MAX), default=0.0)


def _started_at(task: Task) -> Instant:
    return task.status.running_at or task.status.applied_at  # its present status may be the first one of a running task


def _sorted(tasks: Iterable[ForeseenTask]) -> tuple[ForeseenTask, ...]:
    """By service, then number or node."""

    def place(task: ForeseenTask) -> tuple[str, int, str]:
        service, _, part = task.name.rpartition(".")
        return service, int(part) if part.isdecimal() else 0, part

    return tuple(sorted(tasks, key=place))
