"""Finds services that wait for each other, and puts services into the order in which they start. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView


def circle(names: Iterable[str], needs: Callable[[str], Iterable[str]]) -> list[str]:
    """The services of a circle that can be reached from `names`, in order, the first one again at the end. Empty if there
    is none. `needs` says what a service waits for."""
    done: set[str] = set()
    for first in names:
        path: dict[str, None] = {}
        ahead = [(first, False)]
        while ahead:
            name, is_over = ahead.pop()
            if is_over:
                del path[name]
                done.add(name)
            elif name in path:
                known = list(path)
                return [*known[known.index(name) :], name]
            elif name not in done:
                path[name] = None
                ahead.append((name, True))
                ahead += [(needed, False) for needed in needs(name)]
    return []


def circle_with(view: StoreView, spec: ServiceSpec) -> list[str]:
    """The names of a circle that storing this spec would close; empty if it closes none."""
    if not spec.after:
        return []
    names = {spec.name.casefold(): spec.name}

    def needs(name: str) -> list[str]:
        service = view.service_named(name)
        after = spec.after if name == spec.name.casefold() else () if service is None else service.spec.after
        names.update({needed.service.casefold(): needed.service for needed in after})
        return [needed.service.casefold() for needed in after]

    return [names[name] for name in circle([spec.name.casefold()], needs)]


def in_start_order(needs: Mapping[str, Iterable[str]]) -> list[list[str]]:
    """The services in groups: each group needs only earlier ones. Those of a circle come last, together."""
    # Kahn's algorithm, one level at a time.
    position = {name: index for index, name in enumerate(needs)}
    unstarted = {name: {one for one in found if one in needs} - {name} for name, found in needs.items()}
    dependents: dict[str, list[str]] = {name: [] for name in needs}
    for name, found in unstarted.items():
        for needed in found:
            dependents[needed].append(name)
    groups: list[list[str]] = []
    ready = [name for name, found in unstarted.items() if not found]
    while ready:
        groups.append(sorted(ready, key=position.__getitem__))
        ready = []
        for name in groups[-1]:
            for dependent in dependents[name]:
                unstarted[dependent].remove(name)
                if not unstarted[dependent]:
                    ready.append(dependent)
    blocked = [name for name, found in unstarted.items() if found]
    return [*groups, blocked] if blocked else groups
