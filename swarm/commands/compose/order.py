"""Parses `depends_on`, which lists the services that a service waits for. A service is deployed as a job if another
service waits for it to complete.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise

from attrs import evolve

from swarm.commands.compose.scope import ComposeScope, qualify_name
from swarm.commands.compose.values import ComposeDiagnostics, ComposeValue
from swarm.model.rules.dependencies import find_dependency_cycle
from swarm.model.specs import (
    ContainerSpec,
    Dependency,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    StartCondition,
)
from swarm.model.specs.services import is_job
from swarm.model.states import RestartCondition

DEPENDENCY_SECTION = "services.NAME.depends_on.SERVICE"
START_CONDITIONS = {
    "service_started": StartCondition.STARTED,
    "service_healthy": StartCondition.HEALTHY,
    "service_completed_successfully": StartCondition.COMPLETED,
}


def parse_dependencies(element: ComposeValue, service: str, scope: ComposeScope) -> tuple[Dependency, ...]:
    """Parse a service's dependencies, using the services' names in the cluster."""
    dependencies = []
    for key, item in element.get_named_entries().items():
        if key == service and item.value is None:
            item.warn("ignored: a service cannot wait for itself")
            continue
        fields = (
            item.fields(DEPENDENCY_SECTION)
            if item.value is not None
            else evolve(item, value={}).fields(DEPENDENCY_SECTION)
        )
        condition = START_CONDITIONS[fields["condition"].read_keyword(*START_CONDITIONS, default="service_started")]
        is_required = fields["required"].read_bool(True)
        if key not in scope.services and is_required:
            if key not in scope.left_out:
                item.refuse(f"there is no service {key} in the file")
            item.warn(
                f"{key} is skipped because none of its profiles is active: the dependency applies only if that "
                "service is already deployed"
            )
            is_required = False
        dependency = Dependency(
            qualify_name(scope.stack, key),
            condition,
            is_required=is_required,
            is_followed=fields["restart"].read_bool(),
        )
        dependencies.append(dependency)
    return tuple(dependencies)


def add_link_dependencies(services: Mapping[str, ComposeValue], specs: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """Make each service start after the services in its `links`. `specs` has the same order as `services`.

    Docker Swarm ignores `links`, so a link that cannot be waited for is skipped with a warning instead of being an error.
    """
    specs_by_key = dict(zip(services, specs, strict=True))
    after = {spec.name: spec.after for spec in specs}
    sidecar_targets = {
        spec.name: spec.task.runtime.isolation.sidecar_target
        for spec in specs
        if isinstance(spec.task.runtime, ContainerSpec)
    }

    def list_dependencies(name: str) -> list[str]:
        return [dependency.service for dependency in after.get(name, ())]

    def list_blockers(name: str) -> list[str]:
        # A sidecar also waits for the service whose network it shares.
        return [*list_dependencies(name), *filter(None, [sidecar_targets.get(name)])]

    for key, spec in specs_by_key.items():
        links = services[key].entries().get("links") if isinstance(services[key].value, dict) else None
        for item in links.items() if links is not None else ():
            linked_key, _, alias = item.text().partition(":")
            linked = specs_by_key.get(linked_key)
            if alias and alias != linked_key:
                item.warn(f"the name {alias} is ignored: add it to the network aliases of {linked_key}")
            if linked is not None and linked.name in list_dependencies(spec.name):
                continue
            if linked is None or not _is_kept_running(linked):
                item.warn(f"sets no start order: {linked_key} is not a service that this file keeps running")
                continue
            after[spec.name] += (Dependency(linked.name),)
            if find_dependency_cycle([spec.name], list_blockers):
                after[spec.name] = after[spec.name][:-1]
                item.warn(f"sets no start order: {linked_key} already waits for {key}")
            else:
                item.warn("sets the start order only: to restart with the linked service, use depends_on with restart")
    return [evolve(spec, after=after[spec.name]) for spec in specs]


def _is_kept_running(spec: ServiceSpec) -> bool:
    """Return True if the service has tasks, and replaces them even after they exit successfully."""
    return not is_job(spec) and spec.mode != Replicated(0) and spec.task.restart.condition is RestartCondition.ANY


def find_awaited_jobs(services: Mapping[str, ComposeValue]) -> frozenset[str]:
    """Return the keys of the services that are the target of a `service_completed_successfully` dependency."""
    jobs = set()
    for service in services.values():
        # Discard problems here; they are reported when the service itself is parsed.
        needed = evolve(service, findings=ComposeDiagnostics()).entries().get("depends_on")
        for key, item in (needed.get_named_entries() if needed is not None else {}).items():
            condition = item.entries().get("condition") if isinstance(item.value, dict) else None
            if condition is not None and START_CONDITIONS.get(condition.text()) is StartCondition.COMPLETED:
                jobs.add(key)
    return frozenset(jobs)


def drop_stopped_dependencies(specs: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """Remove dependencies on services that have zero replicas in the file, as Docker Compose does."""
    stopped = {spec.name for spec in specs if spec.mode in (Replicated(0), ReplicatedJob(0, 0))}
    return [
        evolve(spec, after=tuple([dependency for dependency in spec.after if dependency.service not in stopped]))
        for spec in specs
    ]


def break_dependency_cycles(element: ComposeValue, stack: str, specs: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """Remove the dependencies that form a cycle, with a warning.

    Docker Swarm ignores `depends_on`, so files written for it can contain cycles. A cycle is an error only if a
    dependency in it has a stricter condition than plain start order.
    """
    after = {spec.name: spec.after for spec in specs}
    while names := find_dependency_cycle(after, lambda name: [needed.service for needed in after.get(name, ())]):
        chain = ", which waits for ".join([name.removeprefix(f"{stack}_") for name in names])
        for name, needed in pairwise(names):
            if Dependency(needed) not in after[name]:
                element.refuse(f"these services wait for each other: {chain}")
                return [*specs]
            after[name] = tuple([dependency for dependency in after[name] if dependency.service != needed])
        element.warn(f"these services form a dependency cycle and start in any order: {chain}")
    return [evolve(spec, after=after[spec.name]) for spec in specs]
