"""Finds the dependency cycle that a new spec would create with the stored services. Pure."""

from __future__ import annotations

from swarm.model.rules.dependencies import find_dependency_cycle
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView


def find_cycle_with_spec(view: StoreView, spec: ServiceSpec) -> list[str]:
    """Return the service names in the dependency cycle that storing this spec would create, or an empty list."""
    if not spec.after:
        return []
    names = {spec.name.casefold(): spec.name}

    def list_dependencies(name: str) -> list[str]:
        service = view.get_service_by_name(name)
        after = spec.after if name == spec.name.casefold() else () if service is None else service.spec.after
        names.update({needed.service.casefold(): needed.service for needed in after})
        return [needed.service.casefold() for needed in after]

    return [names[name] for name in find_dependency_cycle([spec.name.casefold()], list_dependencies)]
