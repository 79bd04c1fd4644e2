"""Operators roll services back to any stored revision, and force updates."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.wire.messages.control import RollbackService
from tests.sim.storm.features.base import Action, Feature


class Rollbacks(Feature):
    name = "rollbacks"

    def actions(self) -> Sequence[Action]:
        return (self.roll_back, self.roll_back, self.force_update)

    async def roll_back(self) -> None:
        service = self.pick_service()
        older = [one.number for one in self.store.revisions_of(service.id) if one.number != service.revision]
        await self.story.ask(RollbackService(service.id, self.draw.pick(older) if self.draw.one_in(2) else None))

    async def force_update(self) -> None:
        await self.story.update(
            self.pick_service().spec.name,
            lambda spec: evolve(spec, task=evolve(spec.task, force_update=spec.task.force_update + 1)),
        )
