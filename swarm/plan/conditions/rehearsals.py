"""Declares the conditions of a rehearsal. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.cluster import Cluster
from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.rehearsals import describe_held_task, list_ways_out
from swarm.model.reports.conditions import Check, Level
from swarm.model.store.view import StoreView
from swarm.model.text.rehearsals import END_REHEARSAL_HINT, HELD_BACK_TEXT
from swarm.plan.conditions.rules import Problem, condition
from swarm.plan.conditions.subjects import CLUSTER, SERVICE
from swarm.plan.rehearsals import is_rehearsal


@condition("rehearsal", CLUSTER, Check.STATE)
def assess_rehearsal(view: StoreView, cluster: Cluster, now: Instant) -> Iterator[Problem]:
    """Report a cluster that is a rehearsal. Nobody should mistake it for the real one."""
    if cluster.is_rehearsal:
        text = f"this cluster is a rehearsal: {HELD_BACK_TEXT}; {END_REHEARSAL_HINT}"
        yield Problem(Level.NOTICE, "rehearsal", text, "swarm status")


@condition("held-back", SERVICE, Check.SERVICE)
def assess_confinement(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report a service whose tasks a rehearsal cannot confine, and therefore does not start."""
    if is_rehearsal(view) and (ways := list_ways_out(service.spec)):
        yield Problem(
            Level.NOTICE, "held back", f"service {service.spec.name} is held back: {describe_held_task(ways)}"
        )
