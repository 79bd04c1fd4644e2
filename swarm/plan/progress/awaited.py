"""Whether the services that a task waits for may still come. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeAlias

from swarm.model.ids import Instant, ServiceId
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.order.waits import Conditions
from swarm.plan.slices import Slices


class Facts(Protocol):
    """The part of a service's progress that counts here."""

    @property
    def converged(self) -> bool: ...
    @property
    def failed(self) -> bool: ...
    @property
    def hopeless(self) -> str: ...


Known: TypeAlias = dict[ServiceId, bool]
"""Whether services make progress, as far as one look has found out. Those that are being looked at do not: they wait for each
other."""


def may_come(
    view: StoreView,
    spec: ServiceSpec,
    now: Instant,
    facts_of: Callable[[StoreView, ServiceId, Instant, Known], Slices[Facts]],
    known: Known,
) -> Slices[bool]:
    """Whether all that the service comes after is there or makes progress. A service that is as it is wanted makes none."""
    for needed in Conditions(view, now).unmet(spec):
        other = view.service_named(needed.service)
        if other is None:
            return False
        if other.id not in known:
            facts = yield from facts_of(view, other.id, now, known)
            known[other.id] = not (facts.converged or facts.failed or facts.hopeless)
        if not known[other.id]:
            return False
    return True
