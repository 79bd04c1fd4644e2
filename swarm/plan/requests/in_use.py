"""Finds the services that use a secret, a config or a network, and the reasons against its removal. Pure.

Callers pass the stored revisions that name the object. So the cost depends on these, not on the size of the cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.objects import Revision, Service
from swarm.model.specs import TaskSpec
from swarm.model.store.view import StoreView


def present_users(view: StoreView, revisions: Iterable[Revision], uses: Callable[[TaskSpec], bool]) -> list[Service]:
    """The services whose present spec uses the object, by name."""
    services = [view.service(revision.service_id) for revision in revisions]
    present = {service.id: service for service in services if service is not None and uses(service.spec.task)}
    return sorted(present.values(), key=lambda service: service.spec.name)


def possible_users(view: StoreView, revisions: Iterable[Revision]) -> list[str]:
    """Names of the services that may still start tasks with the object, now or because an unfinished update may roll
    back to it."""
    found = set()
    for revision in revisions:
        service = view.service(revision.service_id)
        if service is not None and service.may_start(revision.number):
            found.add(service.spec.name)
    return sorted(found)


def needed(kind: str, name: str, present: Sequence[str], possible: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Why the object has to stay, each with a remedy."""
    unfinished = [service for service in possible if service not in present]
    if present:
        ways = "; ".join(f"swarm svc update {service} --{kind}-rm {name}" for service in present)
        yield f"{kind} {name} is used by {_services(present)}", ways
    if unfinished:
        text = f"an unfinished update of {_services(unfinished)} may return to {kind} {name}"
        yield text, "remove it when the update has ended"


def refuse_if(needed: Sequence[tuple[str, str]]) -> None:
    """Raise PRECONDITION with all reasons and remedies, if there are any."""
    if needed:
        hints = "; ".join(hint for _, hint in needed)
        raise SwarmError(ErrorCode.PRECONDITION, "; ".join(text for text, _ in needed), {"hint": hints})


def _services(names: Sequence[str]) -> str:
    return f"service{'s' if len(names) > 1 else ''} {', '.join(names)}"
