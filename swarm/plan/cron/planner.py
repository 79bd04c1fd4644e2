"""Starts job runs when they are due, and records how every job run started and ended.

The `jobs` planner creates a run's tasks; this planner only writes services. A scheduled time and the run it starts are
stored in one change, which is conditional on the version that the planner saw. Two leaders therefore never start the
same run twice, and a leader that finds missed times starts only the latest of them, once.

A job's first scheduled run waits for its stack's release, because the database or the migration that it needs may not be
ready. The schedule starts even if the release fails: the cluster keeps trying its services, and a schedule that stayed off
would go unnoticed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.changes import Update
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId, ServiceId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import NEVER, Node, Service, Task
from swarm.model.specs import CronSchedule, GlobalJob, OverlapPolicy
from swarm.model.specs.services import is_job
from swarm.model.stacks import Release, ReleaseResult, Stack
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.cron import history
from swarm.plan.cron.due import find_last_due, find_next_due
from swarm.plan.cron.run_status import evaluate_run
from swarm.plan.quarantine import working_on
from swarm.plan.rehearsals import is_rehearsal
from swarm.plan.services.eligible import affects_eligibility

CLOCK_SETBACK_MAX_S = 2 * 86_400.0
"""The largest backward clock jump, in seconds, for which job runs that were already handled are not repeated.

After a larger jump, the earlier clock reading is assumed to have been wrong. Otherwise, schedules would be suspended
until real time caught up with that reading.
"""


@define
class RunsMemory:
    """The state that the `runs` planner keeps between calls. It is modified in place."""

    left: dict[ServiceId, int] = field(factory=dict)
    """For each job, the number of tasks that must terminate before its current run can finish. The default is one."""
    aside: frozenset[str] = frozenset()
    """The IDs of the jobs that are quarantined because the planner crashed while processing them."""
    on_nodes: set[ServiceId] = field(factory=set)
    """The global jobs that have a run in progress. Such a run may finish when a node is lost or paused."""
    awaiting_release: set[ServiceId] = field(factory=set)
    """The jobs whose schedules start when a release ends."""


class RunsPlanner:
    """The `runs` planner, which starts and records job runs. Its keys are job IDs."""

    name = "runs"
    slice_keys = 50
    """The maximum number of jobs per call, which takes about 5 ms."""

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[RunsMemory, Iterable[str]]:
        """Return the initial memory and the IDs of all jobs."""
        return RunsMemory(aside=frozenset(quarantined_ids)), [
            service.id for service in view.services() if is_job(service.spec)
        ]

    def dirty(self, event: Event, memory: RunsMemory) -> Iterable[str]:
        """Return the IDs of the jobs that the event affects. A job is affected if it was created or changed, if a
        task's change may have finished its run, or if it may have lost a node.
        """
        after = event.after
        if isinstance(event.object, Node):
            old, new = (node if isinstance(node, Node) else None for node in (event.before, after))
            return sorted(memory.on_nodes) if memory.on_nodes and affects_eligibility(old, new) else ()
        if isinstance(event.object, Release | Stack):  # each step of a release updates its stack
            return sorted(memory.awaiting_release)
        if isinstance(after, Task):
            if after.job_iteration is None or after.status.state < TaskState.COMPLETE:
                return ()
            if not event.alters(Task, lambda task: (task.status.state, task.desired)):
                return ()
            # Evaluating a run reads all its tasks, so count terminations down and replan only when the run could be
            # finished.
            remaining = memory.left.get(after.service_id, 1)
            if remaining > 1:
                memory.left[after.service_id] = remaining - 1
                return ()
            return (after.service_id,)
        return (after.id,) if isinstance(after, Service) and is_job(after.spec) else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: RunsMemory, now: Instant, ids: IdGenerator
    ) -> Plan[RunsMemory]:
        """Record the runs that have finished or reached their time limit, and start those that are due."""
        groups = []
        wake: dict[str, Instant] = {}
        for key in map(ServiceId, keys):
            service = view.service(key)
            memory.left.pop(key, None)
            memory.on_nodes.discard(key)
            memory.awaiting_release.discard(key)
            if service is None or key in memory.aside or not is_job(service.spec):
                continue
            with working_on(key):
                changed, schedule = _update_run_records(view, service, memory, now), service.spec.schedule
                if schedule is not None and is_rehearsal(view):
                    schedule = evolve(schedule, is_paused=True)
                # Finished runs were recorded first, so one that completed while there was no leader does not fail here.
                changed = history.enforce_time_limit(changed, now)
                if schedule is not None and schedule.is_paused:  # no next run would end the wait for lost nodes
                    changed = _fail_runs_on_lost_nodes(view, changed, now)
                if schedule is None or schedule.is_paused:
                    changed = history.cancel_queued_scheduled_run(changed)
                changed = history.start_queued_run(changed, now)
                if find_awaited_release(view, service) is not None:
                    memory.awaiting_release.add(key)
                elif schedule is not None and not schedule.is_paused:
                    changed, next_at = _start_due_run(view, changed, schedule, now)
                    if next_at is not None:
                        wake[key] = next_at
                if deadlines := history.list_run_deadlines(changed):
                    wake[key] = min(*deadlines, wake.get(key, deadlines[0]))
            if changed != service:
                groups.append((Update(changed),))
        return Plan(memory, tuple(groups), wake)


def _update_run_records(view: StoreView, service: Service, memory: RunsMemory, now: Instant) -> Service:
    """Return the service with its run history brought up to date. Add a record for a run that was started by a service
    update, and mark the runs that have finished.
    """
    service = history.record_current_run(view, service, now)
    runs: list[JobRun] = []
    for run in service.runs:
        if run.state is RunState.RUNNING:
            verdict = evaluate_run(view, service, run.number - 1)
            if verdict.left:
                remaining = verdict.left - len(verdict.away)
                memory.left[service.id] = min(remaining, memory.left.get(service.id, remaining))
                if isinstance(service.spec.mode, GlobalJob):
                    memory.on_nodes.add(service.id)
                    run = evolve(run, missed_nodes=verdict.away)
            else:
                run = history.finish_run(evolve(run, missed_nodes=verdict.left_out), verdict, now)
                if verdict.left_out and not run.note:
                    run = evolve(run, note=_describe_unavailable_nodes(view, verdict.left_out))
        runs.append(run)
    return history.replace_runs(service, runs)


def _fail_runs_on_lost_nodes(view: StoreView, service: Service, now: Instant) -> Service:
    """Mark as failed each run that is waiting only for lost or paused nodes, and return the updated service.

    This function is called when another run is about to start, or when no further run will ever start.
    """
    runs: list[JobRun] = []
    for run in service.runs:
        verdict = evaluate_run(view, service, run.number - 1) if run.state is RunState.RUNNING else None
        if verdict is not None and 0 < verdict.left <= len(verdict.away):
            missed = (*verdict.away, *verdict.left_out)
            note = _describe_unavailable_nodes(view, missed)
            run = evolve(run, state=RunState.FAILED, ended_at=now, note=note, missed_nodes=missed)
        runs.append(run)
    return history.replace_runs(service, runs)


def _describe_unavailable_nodes(view: StoreView, nodes: Collection[NodeId]) -> str:
    names = ", ".join([format_node_name(view, id) for id in nodes])
    is_lost = any(node.status.state is NodeState.DOWN for node in map(view.node, nodes) if node)
    return f"node {names} was {'lost' if is_lost else 'paused'} during the run"


def find_awaited_release(view: StoreView, job: Service) -> Release | None:
    """Return the running release that must end before the job's schedule starts, or None.

    Only a new schedule waits: it has never been due, and no release has ended since it was set, superseded ones aside.
    A job that a service depends on never waits, because the release needs its run.
    """
    stack = job.spec.labels.get(STACK_LABEL, "")
    release = view.stacks.get_running_release(stack)
    if release is None or job.spec.schedule is None or any(run.due_at for run in job.runs):
        return None
    ended = (it for it in view.stacks.list_releases(stack) if it.result is not ReleaseResult.SUPERSEDED)
    if any(it.finished_at > (job.due_after or job.created_at) for it in ended):
        return None
    dependencies = (it.service for service in view.stacks.list_services(stack) for it in service.spec.after)
    return None if job.spec.name in dependencies else release


def get_handled_until(job: Service, now: Instant) -> Instant:
    """Return the time up to which the job's schedule has been handled. It is later than `now` if the clock was set back."""
    handled_until = job.due_after or job.created_at
    return now if handled_until > now + CLOCK_SETBACK_MAX_S else handled_until


def _start_due_run(
    view: StoreView, service: Service, schedule: CronSchedule, now: Instant
) -> tuple[Service, Instant | None]:
    """Handle the latest scheduled time that has arrived. Return the updated service and the next scheduled time."""
    since = get_handled_until(service, now)
    if since != (service.due_after or service.created_at):
        service = evolve(service, due_after=since)
    name = service.spec.name
    due_at = find_last_due(schedule, name, since, now) if since < now else None
    if due_at is not None:
        service = history.handle_due_time(_fail_runs_on_lost_nodes(view, service, now), schedule, due_at, now)
    return service, find_next_due(schedule, name, max(since, due_at or NEVER))


def start_manual_run(view: StoreView, service: Service, now: Instant, started_by: str) -> Service:
    """Start a run that a user requested, and return the updated service. Return the service unchanged if the overlap
    policy does not allow another run now.
    """
    overlap = OverlapPolicy.SKIP if service.spec.schedule is None else service.spec.schedule.overlap
    free = _fail_runs_on_lost_nodes(view, service, now)
    going_on = [run.state for run in free.runs if run.is_open]
    is_full = {
        OverlapPolicy.SKIP: bool(going_on),
        OverlapPolicy.QUEUE: RunState.WAITING in going_on,
        OverlapPolicy.ALLOW: len(going_on) >= history.CONCURRENT_RUNS_MAX,
    }
    if is_full.get(overlap, False):
        return service
    return history.request_run(free, overlap, now, started_by=started_by)
