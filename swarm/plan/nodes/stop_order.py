"""Decides in which order a node stops its tasks when its machine shuts down. Pure.

The order is the reverse of the start order. A node knows only the specs of its own tasks, so it never waits for another
node. Services that depend on each other in a cycle stop together.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from swarm.model.specs import ServiceSpec


def map_dependents(specs: Iterable[ServiceSpec]) -> dict[str, frozenset[str]]:
    """Return, for each service, the services whose tasks must have stopped before its own. All names are lowercase.

    `specs` should include those of finished tasks, because an application may depend on its database only through a
    completed migration.
    """
    direct: dict[str, set[str]] = {}
    for spec in specs:
        direct.setdefault(spec.name.casefold(), set()).update(needed.service.casefold() for needed in spec.after)
    needs = {name: _find_dependencies(direct, name) for name in direct}
    return {
        name: frozenset(other for other in needs if name in needs[other] and other not in needs[name]) for name in needs
    }


def _find_dependencies(direct: Mapping[str, set[str]], name: str) -> set[str]:
    """Return the service and everything that it depends on, directly or indirectly."""
    reached, pending = {name}, [name]
    while pending:
        found = direct.get(pending.pop(), set()) - reached
        reached |= found
        pending += found
    return reached
