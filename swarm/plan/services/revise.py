"""Builds the transaction that stores a service's new spec as its next revision. Pure; used by the API and by previews.

Some changes do not affect tasks (replicas, labels, update settings, the hosts of routes). They do not interrupt an
update or rollback in progress, which keeps its failure count and its rollback target. Otherwise, scaling a service
during a bad update would make that update the rollback target.

A paused update stays paused if only the replicas, labels or routes change, because scaling a failing service is not a
request to resume the update. Any other update request resumes it, even one with an identical spec.

In all other cases an identical spec creates no revision, and a change of registry credentials alone keeps the rollback
target, because pipelines get rerun and often deploy every night.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.canonical_form import can_keep_tasks
from swarm.model.changes import Create, Transaction, Update
from swarm.model.cron.runs import RunState
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.labels import DOCO_CD_LAST_RUN_LABEL
from swarm.model.objects import Revision, RollbackDetails, Service, UpdateStatus
from swarm.model.specs import ServiceSpec
from swarm.model.specs.services import is_job as is_job
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, UpdateState
from swarm.model.store.references import find_missing_references
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataChoice
from swarm.plan.images.holders import has_cluster_image
from swarm.plan.ingress.hidden_ports import assign_hidden_ports
from swarm.plan.ingress.rollback import keep_later_route_changes
from swarm.plan.networks.virtual_ips import allocate_vip_numbers
from swarm.plan.services.context import strip_registry_auth
from swarm.plan.services.job_triggers import does_update_start_run, has_different_work
from swarm.plan.services.operational_state import is_operational_change, restore_settings
from swarm.plan.services.run_records import record_current_run
from swarm.plan.services.volume_failover import find_newly_unprotected_volume
from swarm.plan.volumes.copied_paths import keep_copied_paths


def revise_service(
    view: StoreView,
    service: Service,
    spec: ServiceSpec,
    now: Instant,
    *,
    author: str = "",
    note: str = "",
    keeps_previous: bool = False,
    starts_run: bool | None = None,
    data_choice: DataChoice = DataChoice.KEEP,
) -> Transaction:
    """Return the transaction for a user's change to a service. See the module docstring for the effect on an update in
    progress.

    If `keeps_previous` is true, the rollback target stays the same. See `build_next_revision` for `starts_run`.
    """
    spec = assign_hidden_ports(view, service.id, spec)
    state = service.update_status.state if service.update_status else UpdateState.UNKNOWN
    if starts_run is None:
        starts_run = does_update_start_run(service.spec, spec, is_dormant=_is_awaiting_manual_run(service))
    # If the tasks fail their database check, `--yes` must create a new revision even though the spec is unchanged.
    is_new_choice = data_choice is DataChoice.ANY and has_task_left_database(view, service)
    is_unchanged = spec == service.spec and not is_new_choice
    if is_unchanged and not (starts_run and is_job(spec)) and state not in PAUSED_UPDATE_STATES:
        return (Update(evolve(service, updated_at=now)),)
    same = can_keep_tasks(service.spec, spec)
    only_scaled = same and service.spec != spec == evolve(
        service.spec, mode=spec.mode, labels=spec.labels, routes=spec.routes
    )
    keeps_status = (same and state in ACTIVE_UPDATE_STATES) or (only_scaled and state in PAUSED_UPDATE_STATES)
    outage = describe_ended_outage(view, service) if keeps_status else ""
    return build_next_revision(
        view,
        service,
        spec,
        now,
        author=author,
        note=note,
        status=service.update_status if keeps_status else None,
        previous=service.previous
        if keeps_previous
        or is_operational_change(service.spec, spec)
        or (same and _is_update_unfinished(view, service))
        or equals_ignoring_registry_auth(spec, service.spec)
        else service.revision,
        starts_run=starts_run,
        rollback=RollbackDetails(outage=outage) if outage else None,
        data_choice=data_choice,
    )


def has_task_left_database(view: StoreView, service: Service) -> bool:
    """Return True if a node has stopped a task of the current revision because it did not serve its slot's database."""
    tasks = view.tasks_of_service(service.id)
    return any(task.status.has_left_database and task.revision == service.revision for task in tasks)


def equals_ignoring_registry_auth(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Return True if two specs are equal except, possibly, for their registry credentials."""
    return evolve(spec, task=strip_registry_auth(spec.task)) == evolve(other, task=strip_registry_auth(other.task))


def force_redeployed_job(service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec, forced if a Docker client means to run the job with a change that would not start a run here.

    Docker Swarm runs a job after every update, and two clients rely on that:

    - `docker stack deploy` reruns the jobs of an unchanged file, even if the registry token was renewed meanwhile.
    - doco-cd runs a scheduled job by writing the current time to a label.
    """
    stored = service.spec
    has_only_new_credentials = spec != stored and equals_ignoring_registry_auth(spec, stored)
    is_redeployed = has_only_new_credentials and does_update_start_run(
        stored, stored, is_dormant=_is_awaiting_manual_run(service)
    )
    last_run = spec.labels.get(DOCO_CD_LAST_RUN_LABEL)
    is_triggered = is_job(spec) and last_run not in (None, stored.labels.get(DOCO_CD_LAST_RUN_LABEL))
    if is_redeployed or is_triggered:
        return evolve(spec, task=evolve(spec.task, force_update=spec.task.force_update + 1))
    return spec


def _is_update_unfinished(view: StoreView, service: Service) -> bool:
    """Return True if the service's update is in progress, paused or not started.

    An update has not started if no planner has seen it yet, or if it had no tasks to replace.
    """
    if service.update_status is not None:
        return service.update_status.state in (*ACTIVE_UPDATE_STATES, *PAUSED_UPDATE_STATES)
    before = None if service.previous is None else view.revision(service.id, service.previous)
    if before is None or can_keep_tasks(before.spec, service.spec):
        return False
    if not can_keep_tasks(evolve(before.spec, routes=service.spec.routes), service.spec):
        return True
    # The only relevant change is a route to a port that the previous revision did not route. If the tasks belong to an
    # even older revision that did, they need no replacement, and no update will start.
    specs = (view.spec_of(task) for task in view.tasks_of_service(service.id) if task.is_live)
    return any(spec is None or not can_keep_tasks(spec, service.spec) for spec in specs)


def build_next_revision(
    view: StoreView,
    service: Service,
    spec: ServiceSpec,
    now: Instant,
    *,
    author: str,
    note: str,
    status: UpdateStatus | None,
    previous: RevisionNumber | None,
    starts_run: bool = False,
    rollback: RollbackDetails | None = None,
    data_choice: DataChoice = DataChoice.KEEP,
) -> Transaction:
    """Return the transaction that gives the service its next revision.

    If the service is a job and `starts_run` is true, a new run replaces the runs in progress. Otherwise the change
    neither starts nor stops a run.

    A choice about data lasts until the tasks' spec changes again, because the service may have no tasks meanwhile.
    """
    spec = assign_hidden_ports(view, service.id, spec)
    newest = max((revision.number for revision in view.revisions_of(service.id)), default=service.revision)
    number = RevisionNumber(max(newest, service.revision) + 1)
    if is_job(spec):
        service = _begin_iteration(service, now) if starts_run else _keep_iteration(view, service, spec, now)
    changed = evolve(
        service,
        spec=spec,
        revision=number,
        previous=previous,
        update_status=status,
        updated_at=now,
        due_after=service.due_after if spec.schedule == service.spec.schedule else now,
    )
    changed = allocate_vip_numbers(view, changed)
    current = view.revision(service.id, service.revision)
    if data_choice is DataChoice.KEEP and current is not None and can_keep_tasks(service.spec, spec):
        data_choice = current.data_choice
    revision = Revision(
        service.id,
        number,
        spec,
        now,
        author,
        note,
        has_cluster_image=has_cluster_image(view, spec),
        rollback=rollback,
        data_choice=data_choice,
    )
    return Update(changed), Create(revision)


def _is_awaiting_manual_run(job: Service) -> bool:
    """Return True if the job is dormant for a reason other than a failed run, which a repeated update should retry."""
    return job.is_dormant and not has_failed_since_update(job)


def has_failed_since_update(job: Service) -> bool:
    """Return True if the job's latest run has failed, and the job has not been changed since."""
    last = next((run for run in reversed(job.runs) if run.number), None)
    return last is not None and last.state is RunState.FAILED and last.ended_at > job.updated_at


def _begin_iteration(job: Service, now: Instant) -> Service:
    """Return the job with a new iteration. The `runs` planner records the run, and stops the earlier ones."""
    is_first = not job.last_execution and not job.active_iterations
    return evolve(job, job_iteration=job.job_iteration + (not is_first), last_execution=now, is_dormant=False)


def _keep_iteration(view: StoreView, job: Service, spec: ServiceSpec, now: Instant) -> Service:
    """Return the job, prepared so that storing `spec` neither starts nor stops a run."""
    # The latest iteration of an unscheduled job stays active, and would create tasks from the new spec in any free slot.
    is_dormant = job.is_dormant or job.spec.schedule is not None or has_different_work(job.spec, spec)
    # From now on only recorded runs may be active, and the `runs` planner may not have seen the latest one yet.
    return evolve(record_current_run(view, job, now), is_dormant=is_dormant and spec.schedule is None)


def build_rollback_spec(view: StoreView, service: Service, target: Revision) -> ServiceSpec:
    """Return the spec to use when rolling back to the revision `target`.

    This is the spec of `target` with the current operational state. If the service has been scaled since the revision
    that followed `target`, the current replica count is kept. Routes that have changed since that revision are kept
    too.
    """
    begun = view.revision(service.id, RevisionNumber(target.number + 1))
    scaled = begun is not None and begun.spec.mode != service.spec.mode
    spec = restore_settings(evolve(target.spec, mode=service.spec.mode) if scaled else target.spec, service.spec)
    spec = keep_copied_paths(view, spec)
    if begun is not None and not is_job(spec) and begun.spec.task.force_update == spec.task.force_update:
        # Keep the force counter of any later restart, which the rollback must not undo.
        spec = evolve(spec, task=evolve(spec.task, force_update=service.spec.task.force_update))
    return spec if begun is None else keep_later_route_changes(spec, begun.spec, service.spec)


def describe_ended_outage(view: StoreView, service: Service) -> str:
    """Describe why the last update failed, if it was rolled back to end an outage. Otherwise return an empty string."""
    revision = view.revision(service.id, service.revision)
    return revision.rollback.outage if revision and revision.rollback else ""


def is_rollback_done(view: StoreView, service: Service) -> bool:
    """Return True if an outage rollback has already done what `svc rollback` would have done after the failed update.

    A script that runs `svc update || svc rollback` does not expect the outage rollback, and must not go back further. If
    the failed change was itself a rollback, the result is False, so that the user can try it again.
    """
    if not (outage := describe_ended_outage(view, service)):
        return False
    # Scaling during the rollback makes further revisions with the same outage.
    earlier = (it for it in view.revisions_of(service.id) if not (it.rollback and it.rollback.outage == outage))
    failed = max(earlier, key=lambda revision: revision.number, default=None)
    return failed is not None and failed.rollback is None


def can_roll_back(view: StoreView, service: Service) -> bool:
    """Return True if a paused update can be rolled back: the previous revision and everything it needs still exist."""
    status, previous = service.update_status, service.previous
    if status is None or status.state is not UpdateState.PAUSED or previous is None:
        return False
    before = view.revision(service.id, previous)
    if before is None or find_missing_references(view, before.spec):
        return False
    return find_newly_unprotected_volume(view, service.id, build_rollback_spec(view, service, before)) is None
