"""Services with `--at-most-one`. `swarm.testing.checks.slots` checks every start of their tasks."""

from __future__ import annotations

from attrs import evolve

from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.states import UpdateOrder
from tests.sim.storm.features.base import Feature


class AtMostOne(Feature):
    name = "at-most-one"

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if isinstance(spec.mode, Replicated) and self.draw.one_in(2):
            return with_at_most_one(spec)
        return evolve(spec, at_most_one=False)


def with_at_most_one(spec: ServiceSpec) -> ServiceSpec:
    """Return a replicated service's spec with `--at-most-one`, and the update order that it requires."""
    return evolve(spec, at_most_one=True, update=spec.update and evolve(spec.update, order=UpdateOrder.STOP_FIRST))
