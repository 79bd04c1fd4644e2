"""`swarm rebalance`, which an operator may interrupt, and automatic rebalancing."""

from __future__ import annotations

from collections.abc import Sequence

import trio
from attrs import evolve

from swarm.wire.messages.control import GetCluster, UpdateClusterSettings
from swarm.wire.messages.rebalance import CancelTaskMove, StartTaskMove
from tests.sim.storm.features.base import Action, Feature


class Rebalancing(Feature):
    name = "rebalancing"

    def actions(self) -> Sequence[Action]:
        return (self.rebalance, self.rebalance, self.call_off, self.toggle_automatic)

    async def rebalance(self) -> None:
        name = self.pick_service().spec.name if self.draw.one_in(2) else ""
        move = await self.story.ask(StartTaskMove(name))
        if move is None:
            return
        self.world.checkers.probe("task rebalanced")
        if self.draw.one_in(2):
            await trio.sleep(self.draw.uniform(0.0, 2.0))
            await self.story.ask(CancelTaskMove(move.task_id, "the operator interrupted it"))

    async def call_off(self) -> None:
        """Cancel the move of a random task, as a late Ctrl-C does. Most tasks are not moving."""
        await self.story.ask(CancelTaskMove(self.draw.pick(list(self.store.tasks())).id, "the operator interrupted it"))

    async def toggle_automatic(self) -> None:
        cluster = await self.story.ask(GetCluster())
        settings = evolve(cluster.settings, rebalances=not cluster.settings.rebalances)
        await self.story.ask(UpdateClusterSettings(cluster.version, settings))
