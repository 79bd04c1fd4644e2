"""Finds the services that use a secret, config or network, and the reasons why it cannot be removed. Pure.

Callers pass in the stored revisions that reference the object, so the cost depends on their number and not on the size
of the cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.objects import Revision, Service
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView


def find_current_consumers(
    view: StoreView, revisions: Iterable[Revision], uses: Callable[[ServiceSpec], bool]
) -> list[Service]:
    """Return the services whose current spec uses the object, sorted by name."""
    services = [view.service(revision.service_id) for revision in revisions]
    consumers = {service.id: service for service in services if service is not None and uses(service.spec)}
    return sorted(consumers.values(), key=lambda service: service.spec.name)


def find_potential_consumers(view: StoreView, revisions: Iterable[Revision]) -> list[str]:
    """Return the names of the services that may still start tasks that use the secret, config or network.

    This includes services that would use it again if their unfinished update were rolled back.
    """
    names = set()
    for revision in revisions:
        service = view.service(revision.service_id)
        if service is not None and service.can_create_tasks(revision.number):
            names.add(service.spec.name)
    return sorted(names)


def find_removal_blockers(
    kind: str, name: str, current_consumers: Sequence[str], potential_consumers: Sequence[str]
) -> Iterator[tuple[str, str]]:
    """Yield a (reason, hint) pair for each reason why the object cannot be removed."""
    unfinished = [service for service in potential_consumers if service not in current_consumers]
    if current_consumers:
        commands = "; ".join(f"swarm svc update {service} --{kind}-rm {name}" for service in current_consumers)
        yield f"{kind} {name} is used by {_format_services(current_consumers)}", commands
    if unfinished:
        text = f"an unfinished update of {_format_services(unfinished)} may roll back to {kind} {name}"
        yield text, "try again after the update has finished"


def refuse_if_blocked(blockers: Sequence[tuple[str, str]]) -> None:
    """Raise PRECONDITION with all the given (reason, hint) pairs, if there are any."""
    if blockers:
        hints = "; ".join(hint for _, hint in blockers)
        raise SwarmError(ErrorCode.PRECONDITION, "; ".join(text for text, _ in blockers), {"hint": hints})


def _format_services(names: Sequence[str]) -> str:
    return f"service{'s' if len(names) > 1 else ''} {', '.join(names)}"
