"""Takes backups at random times during the faults. In half of the scenarios, all managers are lost and one backup is
restored.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.testing.faults import pick_manager
from tests.sim.storm.features.base import Action, Feature


class Backups(Feature):
    name = "backups"

    def before_boot(self) -> None:
        self.story.restores_backup = self.draw.one_in(2)

    def actions(self) -> Sequence[Action]:
        return (self.back_up,)

    async def back_up(self) -> None:
        self.story.backups.append(await self.world.backup(pick_manager(self.world)))
