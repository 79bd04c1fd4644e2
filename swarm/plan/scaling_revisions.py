"""Records autoscaling decisions as service revisions, and reads them back. Pure.

Each change of the replica count is a revision, so the metrics behind it survive a leader change. A rollback skips these
revisions, because it is meant to undo a user's change.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Transaction
from swarm.model.ids import Instant, ServiceId
from swarm.model.objects import Service
from swarm.model.reports.progress import ScaleStep
from swarm.model.specs import Replicated
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.autoscale import ScaleDecision
from swarm.plan.services.revise import revise_service
from swarm.plan.volumes.writer_checks import describe_replica_limit

AUTOSCALER_AUTHOR = "scaling"
"""The author recorded in autoscaling revisions."""


def limit_scale_up(view: StoreView, service: Service, decision: ScaleDecision) -> ScaleDecision:
    """Return the decision without its increase if that would add a second server to exclusive data."""
    assert isinstance(service.spec.mode, Replicated), "only replicated services can be autoscaled"
    allowed, wanted = max(1, service.spec.mode.replicas), evolve(service.spec, mode=Replicated(decision.replicas))
    limit = describe_replica_limit(view, wanted) if decision.replicas > allowed else ""
    if not limit:
        return decision
    history = evolve(decision.history, replicas=allowed)
    return ScaleDecision(allowed, f"{decision.why}; not scaled up, because {limit}", history)


def build_scale_transaction(view: StoreView, service: Service, replicas: int, reason: str, now: Instant) -> Transaction:
    """Return the transaction that sets the service's replica count."""
    assert isinstance(service.spec.mode, Replicated), "only replicated services can be autoscaled"
    note = f"{pluralize(replicas, 'task')}: {reason}, {pluralize(service.spec.mode.replicas, 'task')} before"
    spec = evolve(service.spec, mode=Replicated(replicas))
    return revise_service(view, service, spec, now, author=AUTOSCALER_AUTHOR, note=note, keeps_previous=True)


def list_scale_steps(view: StoreView, service_id: ServiceId) -> tuple[ScaleStep, ...]:
    """Return the service's recorded autoscaling changes, newest first."""
    revisions = [revision for revision in view.revisions_of(service_id) if revision.author == AUTOSCALER_AUTHOR]
    return tuple([ScaleStep(revision.created_at, revision.note) for revision in reversed(revisions)])
