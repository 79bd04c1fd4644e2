"""Starts the runs of jobs that are due, and remembers how all runs of jobs began and ended.

The planner `jobs` makes the tasks of a run. This one only writes services: a time of a schedule and the run that it starts are
one change, which names the version that the planner saw. So two leaders never start one run twice, and a leader that finds
times that nobody dealt with starts the latest of them, once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.changes import Update
from swarm.model.cron.runs import Run, RunState
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId, ServiceId
from swarm.model.objects import NEVER, Node, Service, Task
from swarm.model.specs import GlobalJob, Overlap, Schedule
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.cron import history
from swarm.plan.cron.due import last_due, next_due
from swarm.plan.cron.run_status import verdict_of
from swarm.plan.quarantine import about
from swarm.plan.services.revise import is_job

SET_BACK_S = 2 * 86_400.0
"""Times that were dealt with stay so when the clock is set back by less than this. A clock that was further ahead was wrong, and
must not keep schedules silent until it would have been right."""


@define
class Counted:
    """The planner's memory. Changed in place."""

    left: dict[ServiceId, int] = field(factory=dict)
    """Tasks of a job that have to end before its present run can be over. Others count as one."""
    aside: frozenset[str] = frozenset()
    on_nodes: set[ServiceId] = field(factory=set)
    """Global jobs with a run that goes on. It may be over when a node is lost or paused."""


class RunsPlanner:
    """The planner `runs`. Its keys are ids of jobs."""

    name = "runs"
    slice_keys = 50
    """Jobs in one call: about 5 ms."""

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Counted, Iterable[str]]:
        """Start with all jobs."""
        return Counted(aside=frozenset(aside)), [service.id for service in view.services() if is_job(service.spec)]

    def dirty(self, event: Event, memory: Counted) -> Iterable[str]:
        """Jobs that were declared or changed, those of which a task has ended, and those that may have lost a node."""
        after = event.after
        if isinstance(after, Node):
            return sorted(memory.on_nodes) if memory.on_nodes and event.alters(Node, _lost_or_paused) else ()
        if isinstance(after, Task):
            if after.job_iteration is None or after.status.state < TaskState.COMPLETE:
                return ()
            if not event.alters(Task, lambda task: (task.status.state, task.desired)):
                return ()
            left = memory.left.get(after.service_id, 1)
            if left > 1:
                memory.left[after.service_id] = left - 1
                return ()
            return (after.service_id,)
        return (after.id,) if isinstance(after, Service) and is_job(after.spec) else ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Counted, now: Instant, ids: Ids) -> Plan[Counted]:
        """Note what has ended, and start what is due."""
        groups = []
        wake: dict[str, Instant] = {}
        for key in map(ServiceId, keys):
            service = view.service(key)
            memory.left.pop(key, None)
            memory.on_nodes.discard(key)
            if service is None or key in memory.aside or not is_job(service.spec):
                continue
            with about(key):
                changed, schedule = _noted(view, service, memory, now), service.spec.schedule
                if schedule is not None and schedule.is_paused:  # no next run would end the wait for lost nodes
                    changed = _without_lost(view, changed, now)
                changed = history.begin_waiting(changed, now)
                if schedule is not None and not schedule.is_paused:
                    changed, next_at = _started(view, changed, schedule, now)
                    if next_at is not None:
                        wake[key] = next_at
            if changed != service:
                groups.append((Update(changed),))
        return Plan(memory, tuple(groups), wake)


def _lost_or_paused(node: Node) -> object:
    return node.status.state is NodeState.DOWN, node.spec.availability


def _noted(view: StoreView, service: Service, memory: Counted, now: Instant) -> Service:
    """The service with the run that began with a change of it, and with the ends of those that are over."""
    number = service.job_iteration + 1 if service.last_execution else 0
    if number and all(run.number != number for run in service.runs):
        service = history.stop_open_runs(service, now, "the job was changed")
        by = revision.author if (revision := view.revision(service.id, service.revision)) is not None else ""
        service = history.with_runs(service, [*service.runs, Run(number, started_at=service.last_execution, by=by)])
    runs: list[Run] = []
    for run in service.runs:
        if run.state is RunState.RUNNING:
            verdict = verdict_of(view, service, run.number - 1)
            if verdict.left:
                left = verdict.left - len(verdict.away)
                memory.left[service.id] = min(left, memory.left.get(service.id, left))
                if isinstance(service.spec.mode, GlobalJob):
                    memory.on_nodes.add(service.id)
            else:
                run = history.ended(run, verdict, now)
                if verdict.left_out and not run.note:
                    run = evolve(run, note=_away_text(view, verdict.left_out))
        runs.append(run)
    return history.with_runs(service, runs)


def _without_lost(view: StoreView, service: Service, now: Instant) -> Service:
    """The service when another run is to begin, or none will: those that go on only on lost or paused nodes end."""
    runs: list[Run] = []
    for run in service.runs:
        verdict = verdict_of(view, service, run.number - 1) if run.state is RunState.RUNNING else None
        if verdict is not None and 0 < verdict.left <= len(verdict.away):
            run = evolve(run, state=RunState.FAILED, ended_at=now, note=_away_text(view, verdict.away))
        runs.append(run)
    return history.with_runs(service, runs)


def _away_text(view: StoreView, nodes: Collection[NodeId]) -> str:
    names = ", ".join([node_name(view, id) for id in nodes])
    is_lost = any(node.status.state is NodeState.DOWN for node in map(view.node, nodes) if node)
    return f"node {names} was {'lost' if is_lost else 'paused'} meanwhile"


def _started(view: StoreView, service: Service, schedule: Schedule, now: Instant) -> tuple[Service, Instant | None]:
    """The service after the latest time that has come, and when the next one comes."""
    since = service.due_after or service.created_at
    if since > now + SET_BACK_S:
        since = now
        service = evolve(service, due_after=now)
    name = service.spec.name
    at = last_due(schedule, name, since, now) if since < now else None
    if at is not None:
        service = history.due(_without_lost(view, service, now), schedule, at, now)
    return service, next_due(schedule, name, max(since, at or NEVER))


def run_by_hand(view: StoreView, service: Service, now: Instant, by: str) -> Service:
    """The service with a run that somebody asked for. It is the same one if the schedule lets no other run begin now."""
    overlap = Overlap.SKIP if service.spec.schedule is None else service.spec.schedule.overlap
    free = _without_lost(view, service, now)
    going_on = [run.state for run in free.runs if run.is_open]
    is_full = {
        Overlap.SKIP: bool(going_on),
        Overlap.QUEUE: RunState.WAITING in going_on,
        Overlap.ALLOW: len(going_on) >= history.AT_ONCE_MAX,
    }
    if is_full.get(overlap, False):
        return service
    return history.start(free, overlap, now, by=by)
