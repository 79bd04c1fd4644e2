"""Computes how far a service is from its desired state, and what it is waiting for. Pure; reads a single view.

"Converged" is strict, because users act on it: exactly the desired tasks are running and match the current spec, no
surplus task is live, no task is still stopping, and no update is in progress. "Failed" is final, in that only a new
action by the user can change it. Tasks on unreachable nodes are never waited for. Neither are stranded replicas
(`plan/services/stranded.py`), which get a warning instead: a failure would roll back a fix during an incident.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Generator
from itertools import chain
from typing import TypeAlias

from attrs import evolve

from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service, Task
from swarm.model.one_shot import format_one_shot_advice, looks_like_server
from swarm.model.placement_reasons import ReasonCode
from swarm.model.released_facts import get_dependency_failure
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.reports.progress import ServiceProgress
from swarm.model.specs import Global, GlobalJob, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.states import (
    ACTIVE_UPDATE_STATES,
    PAUSED_UPDATE_STATES,
    FailureAction,
    NodeState,
    TaskState,
    UpdateState,
)
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.members.quorum import count_majority, list_members
from swarm.plan.progress.serving import SlotCounts, count_slots
from swarm.plan.progress.stall_detection import describe_stall, has_failed_to_start, is_held_at_gate, is_unschedulable
from swarm.plan.progress.waits import collect_wait_reasons, describe_stalled_node, format_slot_name
from swarm.plan.services.context import ServiceContext, make_read_only_context
from swarm.plan.services.restart import describe_termination
from swarm.plan.services.revise import can_roll_back, describe_ended_outage, has_failed_since_update
from swarm.plan.services.update import DEPENDENCY_FAILURE_PREFIX, can_fail
from swarm.plan.slices import Slices
from swarm.plan.start_order.waits import NO_START_BLOCKER, DependencyChecker, StartBlocker
from swarm.plan.volumes.uncovered import list_misplaced_data_warnings, list_outdated_file_warnings

ITEMS_PER_SLICE = 500
"""The number of slots or tasks examined before yielding to the event loop. Examining this many takes 1 to 4 ms."""
SLOTS_LISTED_PER_SLICE = 5_000
"""The number of slots listed before yielding to the event loop. Listing this many takes 2 to 4 ms."""
SERVICES_PER_SLICE = 50
"""The number of dependencies examined before yielding to the event loop."""
BLOCKED_REASONS_MAX = 5
"""The maximum number of distinct reasons to report. More would not fit on a screen."""
ANY_REVISION = sys.maxsize
"""The `wanted_revision` of a caller that accepts whichever revision the service has."""
_MODE_NAMES = {
    Replicated: "replicated",
    Global: "global",
    ReplicatedJob: "replicated-job",
    GlobalJob: "global-job",
}


ProgressingServices: TypeAlias = dict[ServiceId, bool]
"""A per-report cache of whether each service is still making progress.

A service that is currently being examined is recorded as not progressing, because reaching it again means a dependency
cycle.
"""


def compute_service_progress(
    view: StoreView, service_id: ServiceId, now: Instant, wanted_revision: int = 0, *, accepts_majority: bool = False
) -> Slices[ServiceProgress]:
    """Compute the service's progress, in slices of a few milliseconds. A removed service is reported until its last
    task is deleted.

    If the service changes while its tasks are being listed, it is reported as neither converged nor failed. See
    `was_rolled_back_since` for `wanted_revision`. With `accepts_majority`, a service with members need not have all.
    """
    # A waiting service needs the progress of its dependencies. Users control the depth of that chain, so use an
    # explicit stack instead of recursion.
    progress_cache: ProgressingServices = {}
    stack = [_examine_service(view, service_id, now, progress_cache, wanted_revision, accepts_majority)]
    while True:
        try:
            dependency = next(stack[-1])
        except StopIteration as end:
            finished: ServiceProgress = end.value
            stack.pop()
            if not stack:
                service = view.service(service_id) if finished.converged else None
                notes = (
                    ()
                    if service is None
                    else [*list_misplaced_data_warnings(view, service), *list_outdated_file_warnings(view, service)]
                )
                return evolve(finished, notes=(*finished.notes, *notes))
            progress_cache[finished.service_id] = not (finished.converged or finished.failed or finished.hopeless)
            continue
        if dependency is not None:
            # A dependency only has to run, whichever version that is.
            stack.append(_examine_service(view, dependency, now, progress_cache, ANY_REVISION, accepts_majority=False))
        if dependency is None or len(progress_cache) % SERVICES_PER_SLICE == 0:
            yield


def _examine_service(
    view: StoreView,
    service_id: ServiceId,
    now: Instant,
    progress_cache: ProgressingServices,
    wanted_revision: int,
    accepts_majority: bool,
) -> Generator[ServiceId | None, None, ServiceProgress]:
    """Compute and return the progress of one service, as a generator.

    The generator yields None when the caller should let the event loop run. It yields a service ID when the caller must
    first examine that service and add the result to `progress_cache`.
    """
    progress_cache[service_id] = False
    service, changes = view.service(service_id), view.get_task_change_count(service_id)
    if service is None:
        remaining = (*view.tasks_of_service(service_id), *view.one_off_tasks_of(service_id))
        return _build_removal_progress(view, service_id, remaining)
    if service.spec.schedule is not None:
        text = "the schedule is paused" if service.spec.schedule.is_paused else "runs on its schedule"
        return ServiceProgress(service_id, _MODE_NAMES[type(service.spec.mode)], 0, 0, True, text=text)
    if service.is_dormant:
        return _build_dormant_progress(view, service)
    tasks = yield from list_tasks_in_slices(view, service_id)
    is_steady = view.get_task_change_count(service_id) == changes
    if accepts_majority and (degraded := _build_majority_progress(view, service)):
        return degraded
    ctx = make_read_only_context(view, service, now)
    count = SlotCounts()
    for examined, _ in enumerate(chain(count_slots(ctx, tasks, count), collect_wait_reasons(ctx, count)), 1):
        if examined % ITEMS_PER_SLICE == 0:
            yield None
    update_wait = _get_update_wait(service, count)
    if update_wait:
        count.waits[f"waiting for {update_wait}"] = None
    blocker = NO_START_BLOCKER
    if update_wait or count.prospects.waiting:
        blocker = DependencyChecker(view, now).find_service_blocker(service, service.spec)
        if (yield from _are_dependencies_progressing(view, service.spec, now, progress_cache)):
            count.prospects.coming += 1
        if update_wait and blocker.failure and _rolls_back_on_failure(ctx):
            blocker = NO_START_BLOCKER  # the outcome is reported once the rollback has finished
    verdict = _describe_final_failure(view, service, count, blocker, wanted_revision) if is_steady else ""
    is_complete = count.served + count.stranded == count.desired and not count.surplus and not count.stopping
    hopeless = [] if count.stopping else count.prospects.list_stalled_tasks(_is_updating(service))
    if is_complete and count.stranded:
        hopeless = [task for task in hopeless if not is_unschedulable(task)]
    if hopeless and hopeless[0].status.state.is_terminal:
        count.failure = hopeless[0]
    stall = describe_stall(format_slot_name(ctx, hopeless[0]), hopeless[0], len(hopeless)) if hopeless else ""
    if hopeless and hopeless[0].status.state is TaskState.COMPLETE:
        stall += f": {format_one_shot_advice(service.spec)}"
    if not stall and update_wait and blocker.waits_for and not count.prospects.coming and not count.stopping:
        stall = f"the update is waiting for {update_wait}; the dependency is not making progress"
    failed_job = view.get_service_by_name(blocker.failed_job) if blocker.failed_job else None
    shown = count.failure if failed_job is None else _find_last_failed_task(view, failed_job)
    return ServiceProgress(
        service_id,
        _MODE_NAMES[type(service.spec.mode)],
        count.desired,
        count.served,
        converged=is_steady and is_complete and not _is_updating(service) and not verdict,
        failed=bool(verdict),
        text=verdict or _format_status(service, ctx.is_job, count),
        blocked=tuple(count.waits)[:BLOCKED_REASONS_MAX],
        last_error=_describe_failure(service.spec, count.failure) if count.failure else "",
        stopping=count.stopping,
        failed_task=shown.id if shown else TaskId(""),
        can_return=can_roll_back(view, service) or (bool(update_wait) and _has_rollback_target(service)),
        hopeless=stall,
        notes=(_describe_stranded_replicas(ctx, count),) if is_complete and count.stranded else (),
        is_refused=bool(hopeless)
        and all(has_failed_to_start(task) or is_held_at_gate(task) or task.is_unreachable for task in hopeless),
        began_at=count.began_max,
        failed_job=blocker.failed_job,
        completed=count.completed,
    )


def _build_majority_progress(view: StoreView, service: Service) -> ServiceProgress | None:
    """Return the converged progress of a service that lacks some members but works, or None for any other service."""
    members = list_members(view, service) if service.spec.members is not None else []
    ready = sum(member.is_ready for member in members)
    is_paused = service.update_status is not None and service.update_status.state in PAUSED_UPDATE_STATES
    if is_paused or _is_updating(service) or not count_majority(service) <= ready < len(members):
        return None
    text = f"{ready} of {len(members)} members ready"
    note = f"{service.spec.name} works with only {text}; see `swarm svc why {service.spec.name}`"
    return ServiceProgress(service.id, _MODE_NAMES[Replicated], len(members), ready, True, text=text, notes=(note,))


def _describe_stranded_replicas(ctx: ServiceContext, counts: SlotCounts) -> str:
    names = sorted({ctx.get_node_name(id) for id in counts.lost_nodes})
    cause = f"{names[0]} is down" if len(names) == 1 else f"{len(names)} nodes are down"
    return (
        f"{ctx.spec.name} runs only {counts.served} of {counts.desired} replicas, because {cause} and no other node "
        "can take the rest; they start when a node returns or is added"
    )


def _describe_failure(spec: ServiceSpec, task: Task) -> str:
    """Describe how the task ended. A slow one-shot service takes minutes to stall, so it gets its advice here."""
    is_rerun = task.status.state is TaskState.COMPLETE and task.has_reason(ReasonCode.RESTARTED)
    if is_rerun and STACK_LABEL in spec.labels and not looks_like_server(spec):
        return f"exited with code 0 and was restarted ({format_one_shot_advice(spec)})"
    return describe_termination(task)


def _get_update_wait(service: Service, counts: SlotCounts) -> str:
    """Return the unmet dependencies that keep the update from replacing the remaining tasks, or an empty string."""
    status = service.update_status
    return status.waits_for if status is not None and _is_updating(service) and counts.served < counts.desired else ""


def _rolls_back_on_failure(ctx: ServiceContext) -> bool:
    config = ctx.update_config
    return (
        ctx.is_updating
        and not ctx.rolling_back
        and config.failure_action is FailureAction.ROLLBACK
        and can_fail(config)
    )


def _has_rollback_target(service: Service) -> bool:
    status = service.update_status
    return status is not None and status.state is UpdateState.UPDATING and service.previous is not None


def _find_last_failed_task(view: StoreView, job: Service) -> Task | None:
    failed = [task for task in view.tasks_of_service(job.id) if task.status.state is TaskState.FAILED]
    return max(failed, key=lambda task: task.created_at, default=None)


def _are_dependencies_progressing(
    view: StoreView, spec: ServiceSpec, now: Instant, progress_cache: ProgressingServices
) -> Generator[ServiceId, None, bool]:
    """Return True if every unmet dependency of the service exists and is making progress. A converged service is not
    making progress.
    """
    for needed in DependencyChecker(view, now).list_unmet_dependencies(spec):
        other = view.get_service_by_name(needed.service)
        if other is None:
            return False
        if other.id not in progress_cache:
            yield other.id
        if not progress_cache[other.id]:
            return False
    return True


def list_tasks_in_slices(view: StoreView, service_id: ServiceId) -> Slices[list[Task]]:
    """List the service's tasks in slices, ordered by slot and then by creation time."""
    slots = view.slots_of_service(service_id)
    tasks: list[Task] = []
    for examined, number in enumerate(tuple(slots), 1):
        tasks += slots.get(number, ())
        if examined % SLOTS_LISTED_PER_SLICE == 0:
            yield
    return tasks


def _build_dormant_progress(view: StoreView, job: Service) -> ServiceProgress:
    """Return the progress of a dormant job. It has converged, unless a run has failed since the job was last changed."""
    mode = _MODE_NAMES[type(job.spec.mode)]
    if not has_failed_since_update(job):
        return ServiceProgress(job.id, mode, 0, 0, True, text="runs on demand")
    run = next(run for run in reversed(job.runs) if run.number)
    unfinished = (
        task.id
        for task in view.tasks_of_service(job.id)
        if task.job_iteration == run.number - 1 and task.status.state is not TaskState.COMPLETE
    )
    text = f"run {run.number} {run.note}"
    return ServiceProgress(job.id, mode, 0, 0, False, failed=True, text=text, failed_task=next(unfinished, TaskId("")))


def _build_removal_progress(view: StoreView, service_id: ServiceId, tasks: Collection[Task]) -> ServiceProgress:
    stopping = [task for task in tasks if not task.status.state.is_terminal]
    is_confirmed = all(task.status.state is not TaskState.ORPHANED for task in tasks)
    done = "all tasks have stopped" if is_confirmed else "no task is known to be running"
    text = f"{pluralize(len(stopping), 'task')} stopping" if stopping else done
    counts = sorted(Counter(task.node_id for task in stopping).items())
    waits = tuple(f"{count} on {absence}" for id, count in counts if (absence := _describe_unreachable_node(view, id)))
    if not tasks:
        return ServiceProgress(service_id, "", 0, 0, converged=True, removed=True, text="removed")
    return ServiceProgress(
        service_id, "", 0, 0, False, text=text, blocked=waits[:BLOCKED_REASONS_MAX], stopping=len(stopping)
    )


def _describe_unreachable_node(view: StoreView, id: NodeId) -> str:
    """Return why a node cannot confirm that its tasks have stopped, or an empty string."""
    node, name = view.node(id), format_node_name(view, id)
    if node is not None and node.status.state is NodeState.DOWN:
        return f"{name}, which is down; if it is powered off, run `swarm node fence {name}`"
    is_silent = node is not None and node.status.state in (NodeState.DISCONNECTED, NodeState.UNKNOWN)
    return f"{name}, which is not responding" if is_silent else describe_stalled_node(view, id)


# --- status text ---------------------------------------------------------------------------------------------------
def _is_updating(service: Service) -> bool:
    """Return True if an update is in progress, or is paused only until a failed job runs again."""
    status = service.update_status
    return status is not None and (status.state in ACTIVE_UPDATE_STATES or bool(status.dependency_failure))


def was_rolled_back_since(service: Service, wanted_revision: int) -> bool:
    """Return True if an automatic rollback has replaced the revision that the caller is waiting for.

    The result is False if `wanted_revision` is the rollback's own revision, because that caller wants the restored
    spec. An automatic rollback is recognized by the fact that it keeps no previous revision.
    """
    status = service.update_status
    is_rollback = status is not None and status.state in (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)
    return is_rollback and service.previous is None and service.revision > wanted_revision


def _describe_final_failure(
    view: StoreView, service: Service, counts: SlotCounts, blocker: StartBlocker, wanted_revision: int
) -> str:
    """Explain why the service has failed permanently. Return an empty string if it has not failed, or if the outcome of
    some slots is not known yet.
    """
    status = service.update_status
    if status is not None and status.state in PAUSED_UPDATE_STATES and not status.dependency_failure:
        # Tasks that the update has yet to replace also run, but are not counted.
        done = "rolled back" if status.state is UpdateState.ROLLBACK_PAUSED else "updated"
        notes = format_rollback_warnings(view, service) + _describe_site(service, counts)
        return f"{counts.served} of {counts.desired} {done}; {status.message}{notes}"
    if was_rolled_back_since(service, wanted_revision) and not _is_updating(service):
        if outage := describe_ended_outage(view, service):
            site = f"the previous version was started again, and serves {_get_site_address(service)}"
            return f"{outage}; {site}{format_rollback_warnings(view, service)}"
        # A failed job leaves no failed task in this service, so only the revision records the cause.
        revision = view.revision(service.id, service.revision)
        failure = get_dependency_failure(revision) if revision else ""
        cause = f": {DEPENDENCY_FAILURE_PREFIX}{failure}" if failure else ""
        return f"the update failed and was rolled back{cause}{format_rollback_warnings(view, service)}"
    if blocker.failure:
        kept = "; the old tasks keep running" if _get_update_wait(service, counts) else ""
        return f"{DEPENDENCY_FAILURE_PREFIX}{blocker.failure}{kept}"
    if counts.without_image and not _is_updating(service):
        return f"{counts.without_image} of {counts.desired} tasks were not updated because the image is not available"
    if counts.lost and counts.served + counts.lost >= counts.desired and not _is_updating(service):
        return f"{counts.lost} of {counts.desired} tasks ended and will not be restarted"
    return ""


def _describe_site(service: Service, counts: SlotCounts) -> str:
    """Return a clause that says whether a routed service still serves after its update has failed."""
    address = _get_site_address(service)
    if not address or counts.served or not counts.desired:
        return ""
    return f"; the previous version keeps serving {address}" if counts.outdated else f"; {address} is down"


def _get_site_address(service: Service) -> str:
    return next((route.address for route in service.spec.routes if route.port), "")


def format_rollback_warnings(view: StoreView, service: Service) -> str:
    """Return a clause about the routes and rules that the service's automatic rollback did not restore, if any."""
    revision = view.revision(service.id, service.revision)
    return revision.rollback.format_warnings() if revision and revision.rollback else ""


def _format_status(service: Service, is_job_service: bool, counts: SlotCounts) -> str:
    status = service.update_status
    done, others = "completed" if is_job_service else ReleasedPhrase.TASKS_RUNNING.value, []
    if status is not None and status.state in ACTIVE_UPDATE_STATES:
        # Tasks that the update has yet to replace also run, but are not counted.
        done = "rolled back" if status.state is UpdateState.ROLLBACK_STARTED else "updated"
        if counts.served == counts.desired and not counts.stopping:
            others.append("monitoring the new tasks for failures")
    elif counts.outdated > counts.stranded:
        done = "updated"  # the spec has changed, but the orchestrator has not started the update yet
    elif counts.completed == counts.served > 0:
        done = "completed"
    elif counts.completed:
        done += " or completed"
    if counts.surplus:
        others.append(f"{counts.surplus} extra")
    if counts.stopping:
        others.append(f"{counts.stopping} stopping")
    if not counts.desired:
        return ", ".join(others) or _describe_service_without_tasks(service)
    return f"{counts.served} of {counts.desired} {done}" + (f" ({', '.join(others)})" if others else "")


def _describe_service_without_tasks(service: Service) -> str:
    """Return the status text for a service that should have no tasks and has no tasks left."""
    return "stopped, none running" if isinstance(service.spec.mode, Replicated) else "no node matches"
