"""Reads `depends_on`: what a service's tasks wait for, and which services are jobs because others wait for their end. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise

from attrs import evolve

from swarm.commands.compose.scope import ComposeScope, in_cluster
from swarm.commands.compose.values import Findings, Place
from swarm.model.specs import (
    Dependency,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    StartCondition,
)
from swarm.plan.start_order.cycles import circle

SECTION = "services.NAME.depends_on.SERVICE"
CONDITIONS = {
    "service_started": StartCondition.STARTED,
    "service_healthy": StartCondition.HEALTHY,
    "service_completed_successfully": StartCondition.COMPLETED,
}


def dependencies(place: Place, service: str, scope: ComposeScope) -> tuple[Dependency, ...]:
    """What the service waits for, by the names in the cluster."""
    found = []
    for key, item in place.named().items():
        if key == service and item.value is None:
            item.warn("it does not wait for itself")
            continue
        fields = item.fields(SECTION) if item.value is not None else evolve(item, value={}).fields(SECTION)
        condition = CONDITIONS[fields["condition"].word(*CONDITIONS, default="service_started")]
        is_required = fields["required"].switch(True)
        if key not in scope.services and is_required:
            if key not in scope.left_out:
                item.refuse(f"there is no service {key} in the file")
            item.warn(f"{key} is left out, since no profile of it is asked for: it is waited for only if it exists")
            is_required = False
        dependency = Dependency(
            in_cluster(scope.stack, key),
            condition,
            is_required=is_required,
            is_followed=fields["restart"].switch(),
        )
        found.append(dependency)
    return tuple(found)


def completed(services: Mapping[str, Place]) -> frozenset[str]:
    """The keys of the services for whose end others wait."""
    found = set()
    for place in services.values():
        needed = evolve(place, findings=Findings()).entries().get("depends_on")
        for key, item in (needed.named() if needed is not None else {}).items():
            condition = item.entries().get("condition") if isinstance(item.value, dict) else None
            if condition is not None and CONDITIONS.get(condition.text()) is StartCondition.COMPLETED:
                found.add(key)
    return frozenset(found)


def without_stopped(specs: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """The services, none of which waits for one that the file gives no replicas, as in Docker Compose."""
    stopped = {spec.name for spec in specs if spec.mode in (Replicated(0), ReplicatedJob(0, 0))}
    return [evolve(spec, after=tuple([it for it in spec.after if it.service not in stopped])) for spec in specs]


def without_circles(place: Place, stack: str, specs: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """The services, none of which waits for one that waits for it.

    Docker Swarm ignores `depends_on`, so its files have such circles. One that asks for more than a start is a problem.
    """
    after = {spec.name: spec.after for spec in specs}
    while names := circle(after, lambda name: [needed.service for needed in after.get(name, ())]):
        chain = ", which waits for ".join([name.removeprefix(f"{stack}_") for name in names])
        for name, needed in pairwise(names):
            if Dependency(needed) not in after[name]:
                place.refuse(f"these services wait for each other: {chain}")
                return [*specs]
            after[name] = tuple([it for it in after[name] if it.service != needed])
        place.warn(f"these services start in any order: {chain}")
    return [evolve(spec, after=after[spec.name]) for spec in specs]
