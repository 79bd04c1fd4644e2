"""Join tokens are rotated, created and removed, and the root CA is rotated, while machines join and fail.

`World.converge` checks that every node ends up with a certificate from the current root.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from swarm.model.states import Role
from swarm.wire.messages.control import GetToken
from swarm.wire.messages.roots import RotateRoot
from swarm.wire.messages.tokens import CreateToken, RemoveTokens
from tests.sim.storm.features.base import Action, Feature


class Credentials(Feature):
    name = "credentials"

    def actions(self) -> Sequence[Action]:
        return (self.rotate_token, self.create_and_remove_token, self.rotate_root)

    async def rotate_token(self) -> None:
        await self.story.ask(GetToken(self.draw.pick(list(Role)), rotate=True))

    async def create_and_remove_token(self) -> None:
        created = await self.story.ask(CreateToken(self.draw.pick(list(Role)), expires_s=600.0, uses=1))
        await trio.sleep(self.draw.uniform(0.0, 5.0))
        await self.story.ask(RemoveTokens((created.limits.id,)))

    async def rotate_root(self) -> None:
        await self.story.ask(RotateRoot())
