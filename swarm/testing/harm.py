"""Checks that the cluster causes no outage by itself. Every running task that it stops, or whose lease it lets expire:

1. had failed for long enough,
2. was asked to stop,
3. could have been replaced elsewhere, or
4. had not become ready, and its image chooses its database's directory.

The check is independent of the planners. It imports nothing from `swarm.plan`, and reads no task's reason, origin or
error. The simulated hosts tell it what ran, failed and was stopped. The store tells it what the operators declared,
where the tasks and volumes were, and when the managers gave a task up, which may be long before a partitioned node
hears of it.

The check prefers a missed violation to a false alarm. An operator's request excuses any later stop of the tasks that it
concerns, and another node counts as a place for a replacement even while it is down or full, because a node that is cut
off cannot know that.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import pairwise
from math import inf
from typing import Generic, TypeVar

import trio
from attrs import define, evolve

from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Node, Service, Task, Volume
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.specs import Global, GlobalJob, Replicated, ServiceSpec
from swarm.model.specs.services import get_image, is_job
from swarm.model.states import Availability, TaskState
from swarm.model.volumes.mounts import expand_volume_names, find_csi_mounts, find_owned_volumes
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.testing.executor import SimulatedMachine, SimulatedTask, has_health_check
from swarm.testing.sim_node import SimNode
from swarm.testing.world import World
from swarm.wire.registry import find_declaration_by_class

T = TypeVar("T")

LAG_S = 30.0
"""Seconds for which the cluster may still act on a state that has changed."""
DEFAULT_DELAY_S = 60.0
"""The longest failover delay of a service that declares none."""
DATABASE_UNHEALTHY_MIN_S, STACK_UNHEALTHY_MIN_S = 300.0, 60.0
"""The minimum seconds for which a database, and any other task of a stack, must be unhealthy before it may be stopped."""
VOLUME_REQUESTS = frozenset(
    {"volumes.move", "volumes.promote", "volumes.update", "restores.start", "restores.confirm", "driver-volumes.update"}
)
"""The tags of the requests that move, replace or drain a volume's data, and so stop its tasks."""


class _History(Generic[T]):
    """The versions of the objects of one kind. None stands for an object that does not exist."""

    def __init__(self) -> None:
        self.versions: defaultdict[str, list[tuple[float, T | None]]] = defaultdict(lambda: [(-inf, None)])

    def record(self, id: str, version: T | None) -> None:
        self.versions[id].append((trio.current_time(), version))

    def list_since(self, id: str, since: float) -> list[T | None]:
        """Return the versions that the object has had since that time, oldest first."""
        spans = pairwise([*self.versions[id], (inf, None)])
        return [version for (_, version), (until, _) in spans if until > since]


@define
class _TaskFacts:
    """The facts about one task. `task` is its last record from before the managers gave it up."""

    task: Task
    spec: ServiceSpec
    created_at: float
    given_up_at: float = inf
    has_substitute: bool = False


class HarmRules:
    """Checks every stop of a task in a simulated world. Create it before the world boots."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._tasks: dict[TaskId, _TaskFacts] = {}
        """The tasks that have yet to be judged."""
        self._services, self._nodes, self._volumes = _History[Service](), _History[Node](), _History[Volume]()
        self._has_volume_request = False
        self._one_off_removed_at = -inf
        world.on_task_stop = self._check_stop
        world.checkers.on_event.append(self._record_event)
        world.checkers.on_message.append(self._record_request)
        world.checkers.on_restore.append(self._reset_after_restore)

    def _record_event(self, event: Event) -> None:
        if isinstance(event.object, Task):
            self._record_task(event.object, is_new=event.before is None, is_deleted=event.after is None)
        else:
            self._record_object(event.object, exists=event.after is not None)

    def _record_object(self, stored: object, *, exists: bool) -> None:
        match stored:
            case Service():
                self._services.record(stored.id, stored if exists else None)
            case Volume():
                self._volumes.record(stored.id, stored if exists else None)
            case Node():
                self._nodes.record(stored.id, stored if exists else None)

    def _record_task(self, task: Task, *, is_new: bool, is_deleted: bool) -> None:
        store = self._world.checkers.store
        if is_new and (spec := store.spec_of(task)) is not None:
            self._tasks[task.id] = _TaskFacts(task, spec, trio.current_time())
        facts = self._tasks.get(task.id)
        if facts is None or facts.given_up_at < inf:
            return
        if task.is_live and not task.status.state.is_terminal and not is_deleted:
            facts.task = task
            return
        facts.given_up_at = trio.current_time()
        facts.has_substitute = any(
            _is_substitute(it, task, facts.spec) for it in store.tasks_of_service(task.service_id)
        )
        # The expiry of a lease does not call `on_stop`, so such a stop is judged here, when the managers give the task
        # up.
        for host in self._world.nodes.values():
            run = host.machine.tasks.tasks.get(task.id)
            if (
                run is not None
                and run.started_at is not None
                and not run.is_running
                and run.exit_time == run.lease_exit_time
            ):
                self._judge(host, run, run.exit_time)

    def _record_request(self, message: object) -> None:
        declaration = find_declaration_by_class(type(message))
        tag = "" if declaration is None else declaration.tag
        if tag in VOLUME_REQUESTS:
            self._has_volume_request = True
        elif tag == "one-off.remove":
            self._one_off_removed_at = trio.current_time()

    def _reset_after_restore(self, index: int) -> None:
        """Excuse all existing tasks, and all volumes, because the operator has asked for an earlier state."""
        self._tasks.clear()
        self._has_volume_request = True
        for stored in self._world.checkers.store.dump():
            self._record_object(stored, exists=True)

    def _check_stop(self, machine: SimulatedMachine, run: SimulatedTask) -> None:
        for host in self._world.nodes.values():
            if host.machine.tasks is machine:
                self._judge(host, run, trio.current_time())

    def _judge(self, host: SimNode, run: SimulatedTask, stopped_at: float) -> None:
        facts, checkers = self._tasks.pop(run.workload.task_id, None), self._world.checkers
        if facts is None:
            return
        if _is_being_shut_down(host) or self._was_asked_to_stop(facts):
            checkers.probe("stopped on request")
        elif self._had_runtime_stopped(host, facts) or self._was_unhealthy_for_long(run, facts, stopped_at):
            checkers.probe("stopped after a failure")
        elif facts.has_substitute or self._can_run_elsewhere(facts, min(stopped_at, facts.given_up_at)):
            checkers.probe("stopped for a replacement")
        elif run.script.moves_database and facts.task.status.state < TaskState.RUNNING:
            checkers.probe("stopped for its database")
        elif self._is_known_limit(run, facts, stopped_at):
            checkers.probe("stopped within a known limit")
        else:
            checkers.fail(
                f"the cluster stopped task {run.workload.name} on {host.name} at {stopped_at:.1f} s, although it had not "
                "failed for long, nobody had asked for that, and no other node could have run it"
            )

    def _had_runtime_stopped(self, host: SimNode, facts: _TaskFacts) -> bool:
        """Return True if the host's runtime has really been stopped, and the node has reported it as unresponsive since
        the task was created. The task may have started again since.
        """
        nodes = filter(None, self._nodes.list_since(facts.task.node_id, facts.created_at))
        return host.machine.tasks.runtime_stops > 0 and any(node.description.silent for node in nodes)

    def _was_unhealthy_for_long(self, run: SimulatedTask, facts: _TaskFacts, stopped_at: float) -> bool:
        (since, until), spec = run.unhealthy_span, facts.spec
        if not has_health_check(run.workload) or not since <= stopped_at <= until + LAG_S:
            return False
        is_established = since - (run.started_at or 0.0) > LAG_S and not is_job(spec) and facts.task.one_off is None
        if not is_established or self._had_older_node(facts.created_at):
            return True
        unhealthy_s = min(stopped_at, until) - since
        if get_image(spec).startswith("postgres") and find_owned_volumes(spec):
            return unhealthy_s >= DATABASE_UNHEALTHY_MIN_S
        return STACK_LABEL not in spec.labels or unhealthy_s >= STACK_UNHEALTHY_MIN_S

    def _was_asked_to_stop(self, facts: _TaskFacts) -> bool:
        task, spec, since = facts.task, facts.spec, facts.created_at
        if task.one_off is not None and (
            task.is_verification or not task.one_off.is_detached or self._one_off_removed_at >= since
        ):
            return True  # the task's client may end it at any time
        if _is_superseded(task, spec, self._services.list_since(task.service_id, since)):
            return True
        modes = [it.spec.mode for it in self._services.list_since(task.service_id, since - LAG_S) if it is not None]
        replicas = [mode.replicas for mode in modes if isinstance(mode, Replicated)]
        if replicas != sorted(replicas):
            return True
        if self._has_volume_request and (
            find_csi_mounts(spec) or expand_volume_names(spec, task.service_id, task.slot)
        ):
            return True
        return any(_is_evicting(node, spec) for node in self._nodes.list_since(task.node_id, since))

    def _can_run_elsewhere(self, facts: _TaskFacts, decided_at: float) -> bool:
        task, spec = facts.task, facts.spec
        if isinstance(spec.mode, Global | GlobalJob):
            return False
        since = _compute_window_start(facts, decided_at)
        if self._is_tied_to_data(facts, since):
            return False
        others = (it for id in self._nodes.versions if id != task.node_id for it in self._nodes.list_since(id, since))
        return any(node is not None and satisfies_constraints(node, spec.task.placement.constraints) for node in others)

    def _is_tied_to_data(self, facts: _TaskFacts, since: float) -> bool:
        """Return True if one of the task's volumes was only on its node, and could not leave without a person's decision."""
        task = facts.task
        volumes = filter(None, (it for name in self._volumes.versions for it in self._volumes.list_since(name, since)))
        if any(task.node_id in it.nodes and it.copies.rule.on_loss is FailoverPolicy.COPY for it in volumes):
            return False  # volumes that are used together fail over together
        return any(
            all(it is not None and it.nodes == [task.node_id] for it in self._volumes.list_since(name, since))
            for name, source in expand_volume_names(facts.spec, task.service_id, task.slot).items()
            if source in find_owned_volumes(facts.spec)
        )

    def _is_known_limit(self, run: SimulatedTask, facts: _TaskFacts, stopped_at: float) -> bool:
        """Return True if the stop is one of the known exceptions that docs/design/stops.md lists."""
        started_state = TaskState.STARTING if facts.task.one_off is None else TaskState.RUNNING
        if facts.given_up_at <= stopped_at and facts.task.status.state < started_state:
            return True  # the managers had not heard that it started
        if not facts.spec.at_most_one:
            return False
        assert run.started_at is not None, "only a task that has started can be stopped"
        since = _compute_window_start(facts, min(stopped_at, facts.given_up_at))
        return stopped_at < run.started_at + LAG_S or self._had_older_node(since)

    def _had_older_node(self, since: float) -> bool:
        """Return True if any node has run a protocol version without lease terms or recovery periods since that time."""
        nodes = filter(None, (it for id in self._nodes.versions for it in self._nodes.list_since(id, since)))
        return any(node.description.version < max(Feature.LEASE_TERMS, Feature.UNHEALTHY_TASKS) for node in nodes)


def _compute_window_start(facts: _TaskFacts, decided_at: float) -> float:
    """Return the time of the oldest state on which the decision to stop a task may rest."""
    return max(facts.created_at, decided_at - LAG_S - max(DEFAULT_DELAY_S, facts.spec.replace_after_s or 0.0))


def _is_substitute(other: Task, task: Task, spec: ServiceSpec) -> bool:
    """Return True if `other` does the work of `task`, has done it, or is about to do it on another node."""
    if other.id == task.id or (other.slot, other.job_iteration) != (task.slot, task.job_iteration):
        return False
    if other.node_id != task.node_id:
        return not isinstance(spec.mode, Global | GlobalJob) and other.is_live and bool(other.node_id)
    return other.is_up or (other.job_iteration is not None and other.status.state is TaskState.COMPLETE)


def _is_being_shut_down(host: SimNode) -> bool:
    """Return True if an operator is shutting the host down, or has told its node to leave."""
    return host.ports is not None and (host.ports.is_shutting_down or host.was_told_to_leave)


def _is_superseded(task: Task, spec: ServiceSpec, services: list[Service | None]) -> bool:
    """Return True if the service was removed or changed, or if the task's job has a time limit or a newer run."""
    for service in services:
        if service is None or evolve(service.spec, mode=spec.mode) != spec:
            return True
        if task.job_iteration is not None and (spec.time_limit_s or service.job_iteration != task.job_iteration):
            return True
    return False


def _is_evicting(node: Node | None, spec: ServiceSpec) -> bool:
    """Return True if an operator has removed, drained or fenced the node, or has made it unsuitable."""
    if node is None or node.spec.availability is Availability.DRAIN or 0 < node.status.since <= node.fenced_at:
        return True
    return not satisfies_constraints(node, spec.task.placement.constraints)
