"""Declares the condition of a service whose tasks keep failing. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.reports.conditions import Check, Level
from swarm.model.store.view import StoreView
from swarm.plan.conditions.rules import Problem, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.progress.counts import count_service_tasks, is_failing_repeatedly


@condition("tasks-failing", SERVICE, Check.SERVICE)
def assess_failures(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report a service whose tasks fail repeatedly, even if they are running right now."""
    if is_failing_repeatedly(view, service, now) and count_service_tasks(view, service).desired:
        yield Problem(Level.ERROR, "keeps failing", f"service {service.spec.name} keeps failing")
