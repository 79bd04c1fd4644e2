"""Services with `--at-most-one`. `swarm.testing.checks.slots` checks every start of their tasks."""

from __future__ import annotations

from attrs import evolve

from swarm.model.specs import ServiceSpec
from swarm.model.states import UpdateOrder
from tests.sim.storm.features.base import Feature


class AtMostOne(Feature):
    name = "at-most-one"

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if self.draw.one_in(2):
            return evolve(spec, at_most_one=False)
        update = spec.update and evolve(spec.update, order=UpdateOrder.STOP_FIRST)
        return evolve(spec, at_most_one=True, update=update)
