"""Services that scale by CPU load, while the load changes and measurements fail. The replica count stays within its bounds."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import trio
from attrs import evolve

from swarm.model.events import Event
from swarm.model.objects import Service
from swarm.model.specs import Autoscale, MetricKind, Replicated, ScaleMetric, ServiceSpec
from swarm.testing.faults import WorldAction, pick_victim
from swarm.testing.world import World
from tests.sim.storm.features.base import Action, Feature

METRICS = (ScaleMetric(MetricKind.CPU, 50),)
LOADS = (0.0, 0.5, 2.0, 2.0)
"""Cores that each task uses."""


class Autoscaling(Feature):
    name = "autoscaling"

    def before_boot(self) -> None:
        self._cores = self.draw.pick(LOADS)
        self.world.cores = lambda workload: 0.0 if self.story.is_calm else self._cores
        self.world.checkers.on_event.append(self._check_bounds)

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if not isinstance(spec.mode, Replicated) or self.draw.one_in(2):
            return evolve(spec, autoscale=None)
        replicas = max(1, spec.mode.replicas)
        bounds = Autoscale(self.draw.integer(1, replicas), replicas + self.draw.integer(0, 2), METRICS)
        return evolve(spec, mode=Replicated(replicas), autoscale=bounds)

    def actions(self) -> Sequence[Action]:
        return (self.change_load,)

    async def change_load(self) -> None:
        self._cores = self.draw.pick(LOADS)

    def faults(self) -> Mapping[str, WorldAction]:
        return {"no-measurements": _fail_measurements}

    def _check_bounds(self, event: Event) -> None:
        service = event.after
        if not isinstance(service, Service) or (bounds := service.spec.autoscale) is None:
            return
        mode = service.spec.mode
        if not isinstance(mode, Replicated) or not bounds.replicas_min <= mode.replicas <= bounds.replicas_max:
            self.world.checkers.fail(f"{service.spec.name} is {mode}, outside of {bounds}")


async def _fail_measurements(world: World) -> None:
    loads = pick_victim(world).machine.tasks.loads
    loads.is_silent = True
    try:
        await trio.sleep(world.entropy.uniform(1.0, 30.0))
    finally:
        loads.is_silent = False
