"""Provides the findings that `swarm doctor` derives from a world's store."""

from __future__ import annotations

from typing import Any

from swarm.plan.conditions.catalog import assess_object, list_objects
from swarm.plan.doctor.condition_findings import convert_conditions, drop_repeated
from swarm.plan.doctor.facts import Finding


def list_findings(world: Any, *checks: str, later_s: float = 0.0) -> list[Finding]:
    """Return the distinct findings of the given checks. Unlike the leader, this lets a condition's bug propagate."""
    objects = (assess_object(world.store, key, world.now + later_s)[0] for key in list_objects(world.store))
    return drop_repeated([it for health in objects for it in convert_conditions(health) if it.check in checks])
