"""Changes a service's spec: the new one becomes the next revision, in one group. Pure; used by the API and by previews.

Some changes do not affect the tasks (replicas, labels, update settings). They do not interrupt an update or rollback in
progress: it keeps its failure count, and still returns to the revision before it. Otherwise, scaling a service during a
bad update would make that update the revision to return to.

A paused update stays paused when only replicas or labels change, since scaling a service in trouble is not a request to
continue the update. Any other change continues it, even one that changes nothing.

Otherwise, a change that changes nothing makes no revision, and new credentials keep the revision to return to: pipelines
run twice, and deploy every night.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.canonical_form import asks_the_same
from swarm.model.changes import Create, Group, Update
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.objects import Revision, Service, UpdateStatus
from swarm.model.specs import GlobalJob, ReplicatedJob, ServiceSpec
from swarm.model.states import HALTED, UNDER_WAY, UpdateState
from swarm.model.store.references import missing
from swarm.model.store.view import StoreView
from swarm.plan.networks.virtual_ips import with_numbers
from swarm.plan.services.context import without_credentials
from swarm.plan.services.volume_failover import find_newly_unprotected_volume


def revise(
    view: StoreView,
    service: Service,
    spec: ServiceSpec,
    now: Instant,
    *,
    author: str = "",
    note: str = "",
    keeps_previous: bool = False,
) -> Group:
    """The group for a user's change. The module says what happens to an update.

    `keeps_previous`: a rollback returns to where it would have returned before.
    """
    state = service.update_status.state if service.update_status else UpdateState.UNKNOWN
    if spec == service.spec and not is_job(spec) and state not in HALTED:
        return (Update(evolve(service, updated_at=now)),)
    same = asks_the_same(spec, service.spec)
    only_scaled = spec != service.spec and spec == evolve(service.spec, mode=spec.mode, labels=spec.labels)
    stays_halted = only_scaled and state in HALTED
    return next_revision(
        view,
        service,
        spec,
        now,
        author=author,
        note=note,
        status=service.update_status if (same and state in UNDER_WAY) or stays_halted else None,
        previous=service.previous
        if keeps_previous or (same and _is_unsettled(view, service)) or same_but_for_login(spec, service.spec)
        else service.revision,
    )


def same_but_for_login(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Whether two specs differ in nothing but the registry's password, if at all."""
    return evolve(spec, task=without_credentials(spec.task)) == evolve(other, task=without_credentials(other.task))


def _is_unsettled(view: StoreView, service: Service) -> bool:
    """Whether its update is in progress, paused or not begun: no planner has seen it, or it had nothing to replace."""
    if service.update_status is not None:
        return service.update_status.state in (*UNDER_WAY, *HALTED)
    before = None if service.previous is None else view.revision(service.id, service.previous)
    return before is not None and not asks_the_same(before.spec, service.spec)


def next_revision(
    view: StoreView,
    service: Service,
    spec: ServiceSpec,
    now: Instant,
    *,
    author: str,
    note: str,
    status: UpdateStatus | None,
    previous: RevisionNumber | None,
) -> Group:
    """The group that gives the service its next revision. For a job, this begins the next run, unless it has a schedule and is
    not forced."""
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
    changed = with_numbers(view, changed)
    return Update(changed), Create(Revision(service.id, number, spec, created_at=now, author=author, note=note))


def as_scaled_since(view: StoreView, service: Service, target: Revision) -> ServiceSpec:
    """The target revision's spec, with the present replicas if the service was scaled since the update after it."""
    begun = view.revision(service.id, RevisionNumber(target.number + 1))
    scaled = begun is not None and begun.spec.mode != service.spec.mode
    return evolve(target.spec, mode=service.spec.mode) if scaled else target.spec


def can_return(view: StoreView, service: Service) -> bool:
    """Whether a rollback can undo a paused update: the previous revision and everything that it needs still exist."""
    status, previous = service.update_status, service.previous
    if status is None or status.state is not UpdateState.PAUSED or previous is None:
        return False
    before = view.revision(service.id, previous)
    if before is None or missing(view, before.spec.task):
        return False
    return find_newly_unprotected_volume(view, service.id, as_scaled_since(view, service, before)) is None


def is_job(spec: ServiceSpec) -> bool:
    """Whether the service's tasks run to completion."""
    return isinstance(spec.mode, ReplicatedJob | GlobalJob)
