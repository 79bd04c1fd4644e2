"""Builds the transaction that stores a service's new spec as its next revision. Pure; used by the API and by previews.

Some changes do not affect tasks (replicas, labels, update settings). They do not interrupt an update or rollback in
progress, which keeps its failure count and its rollback target. Otherwise, scaling a service during a bad update would
make that update the rollback target.

A paused update stays paused if only the replicas or labels change, because scaling a failing service is not a request
to resume the update. Any other update request resumes it, even one with an identical spec.

In all other cases an identical spec creates no revision, and a change of registry credentials alone keeps the rollback
target, because pipelines get rerun and often deploy every night.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.canonical_form import has_equivalent_tasks
from swarm.model.changes import Create, Transaction, Update
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.objects import Revision, Service, UpdateStatus
from swarm.model.specs import GlobalJob, ReplicatedJob, ServiceSpec
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, UpdateState
from swarm.model.store.references import find_missing_references
from swarm.model.store.view import StoreView
from swarm.plan.networks.virtual_ips import allocate_vip_numbers
from swarm.plan.services.context import strip_registry_auth
from swarm.plan.services.volume_failover import find_newly_unprotected_volume


def revise_service(
    view: StoreView,
    service: Service,
    spec: ServiceSpec,
    now: Instant,
    *,
    author: str = "",
    note: str = "",
    keeps_previous: bool = False,
) -> Transaction:
    """Return the transaction for a user's change to a service. See the module docstring for the effect on an update in
    progress.

    If `keeps_previous` is true, the rollback target stays the same.
    """
    state = service.update_status.state if service.update_status else UpdateState.UNKNOWN
    if spec == service.spec and not is_job(spec) and state not in PAUSED_UPDATE_STATES:
        return (Update(evolve(service, updated_at=now)),)
    same = has_equivalent_tasks(spec, service.spec)
    only_scaled = spec != service.spec and spec == evolve(service.spec, mode=spec.mode, labels=spec.labels)
    stays_halted = only_scaled and state in PAUSED_UPDATE_STATES
    return build_next_revision(
        view,
        service,
        spec,
        now,
        author=author,
        note=note,
        status=service.update_status if (same and state in ACTIVE_UPDATE_STATES) or stays_halted else None,
        previous=service.previous
        if keeps_previous
        or (same and _is_update_unfinished(view, service))
        or equals_ignoring_registry_auth(spec, service.spec)
        else service.revision,
    )


def equals_ignoring_registry_auth(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Return True if two specs are equal except, possibly, for their registry credentials."""
    return evolve(spec, task=strip_registry_auth(spec.task)) == evolve(other, task=strip_registry_auth(other.task))


def _is_update_unfinished(view: StoreView, service: Service) -> bool:
    """Return True if the service's update is in progress, paused or not started.

    An update has not started if no planner has seen it yet, or if it had no tasks to replace.
    """
    if service.update_status is not None:
        return service.update_status.state in (*ACTIVE_UPDATE_STATES, *PAUSED_UPDATE_STATES)
    before = None if service.previous is None else view.revision(service.id, service.previous)
    return before is not None and not has_equivalent_tasks(before.spec, service.spec)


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
) -> Transaction:
    """Return the transaction that gives the service its next revision.

    For a job this also starts a new run, unless the job has a cron schedule and the update is not forced.
    """
    newest = max((revision.number for revision in view.revisions_of(service.id)), default=service.revision)
    number = RevisionNumber(max(newest, service.revision) + 1)
    is_forced = spec.task.force_update != service.spec.task.force_update
    job = is_job(spec) and (spec.schedule is None or is_forced)
    changed = evolve(
        service,
        spec=spec,
        revision=number,
        previous=previous,
        update_status=status,
        updated_at=now,
        job_iteration=service.job_iteration + 1 if job else service.job_iteration,
        last_execution=now if job else service.last_execution,
        due_after=service.due_after if spec.schedule == service.spec.schedule else now,
    )
    changed = allocate_vip_numbers(view, changed)
    return Update(changed), Create(Revision(service.id, number, spec, created_at=now, author=author, note=note))


def build_rollback_spec(view: StoreView, service: Service, target: Revision) -> ServiceSpec:
    """Return the spec to use when rolling back to the revision `target`.

    This is the spec of `target`. However, if the service has been scaled since the revision that followed `target`, the
    current replica count is kept.
    """
    begun = view.revision(service.id, RevisionNumber(target.number + 1))
    scaled = begun is not None and begun.spec.mode != service.spec.mode
    return evolve(target.spec, mode=service.spec.mode) if scaled else target.spec


def can_roll_back(view: StoreView, service: Service) -> bool:
    """Return True if a paused update can be rolled back: the previous revision and everything it needs still exist."""
    status, previous = service.update_status, service.previous
    if status is None or status.state is not UpdateState.PAUSED or previous is None:
        return False
    before = view.revision(service.id, previous)
    if before is None or find_missing_references(view, before.spec.task):
        return False
    return find_newly_unprotected_volume(view, service.id, build_rollback_spec(view, service, before)) is None


def is_job(spec: ServiceSpec) -> bool:
    """Return True if the service's tasks run to completion."""
    return isinstance(spec.mode, ReplicatedJob | GlobalJob)
