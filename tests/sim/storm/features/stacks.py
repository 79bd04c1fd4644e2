"""Puts services into stacks, which are removed and redeployed under the same names while their old tasks are still
stopping.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import trio
from attrs import evolve

from swarm.model.labels import STACK_LABEL
from swarm.model.specs import LATEST_FILE_NUMBER, ServiceSpec
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import CreateService, RemoveService
from tests.sim.storm.features.base import Action, Feature

STACKS = ("shop", "blog")
REDEPLOY_S = 8.0
"""Longest pause between `swarm stack rm` and the next `swarm stack deploy`."""


class Stacks(Feature):
    name = "stacks"

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if self.store.get_service_by_name(spec.name) is not None or self.draw.one_in(4):
            return spec
        stack = self.draw.pick(STACKS)
        return evolve(spec, name=f"{stack}_{spec.name}", labels={**spec.labels, STACK_LABEL: stack})

    def actions(self) -> Sequence[Action]:
        return (self.redeploy,)

    async def redeploy(self) -> None:
        """Run `swarm stack rm`, then `swarm stack deploy` with the same file."""
        stack = self.pick_service(lambda spec: STACK_LABEL in spec.labels).spec.labels[STACK_LABEL]
        specs = [service.spec for service in self.store.services() if service.spec.labels.get(STACK_LABEL) == stack]
        for spec in specs:
            with suppress(SwarmError):
                await self.story.ask(RemoveService(spec.name))
        await trio.sleep(0.0 if self.draw.one_in(2) else self.draw.uniform(0.0, REDEPLOY_S))
        for spec in specs:
            files = tuple([evolve(use, number=LATEST_FILE_NUMBER) for use in spec.task.files])
            with suppress(SwarmError):
                await self.story.ask(CreateService(evolve(spec, task=evolve(spec.task, files=files))))
