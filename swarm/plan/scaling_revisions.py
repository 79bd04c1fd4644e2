"""Writes down what a service that scales by itself has decided, and finds it again. Pure.

Each change of the number is a revision, so its figures outlast the leader that made it. A rollback passes over these, since it
is to undo what somebody has changed.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Group
from swarm.model.ids import Instant, ServiceId
from swarm.model.objects import Service
from swarm.model.specs import Replicated
from swarm.model.store.view import StoreView
from swarm.plan.autoscale import ScaleStep
from swarm.plan.formatting import plural
from swarm.plan.services.revise import revise

AUTHOR = "scaling"
"""The author of these revisions."""


def scaled(view: StoreView, service: Service, replicas: int, why: str, now: Instant) -> Group:
    """The group that gives the service this number of replicas."""
    assert isinstance(service.spec.mode, Replicated), "no other service scales by itself"
    note = f"{plural(replicas, 'task')}: {why}, {plural(service.spec.mode.replicas, 'task')} before"
    spec = evolve(service.spec, mode=Replicated(replicas))
    return revise(view, service, spec, now, author=AUTHOR, note=note, keeps_previous=True)


def steps_of(view: StoreView, service_id: ServiceId) -> tuple[ScaleStep, ...]:
    """The changes that are on record, newest first."""
    own = [revision for revision in view.revisions_of(service_id) if revision.author == AUTHOR]
    return tuple([ScaleStep(revision.created_at, revision.note) for revision in reversed(own)])
