"""Provides the input side of an operator's exec sessions in the simulator."""

from __future__ import annotations

import trio
from attrs import define, field

from swarm.testing.world import World
from swarm.wire.calls import IncomingCall
from swarm.wire.codec import decode_message, encode_reply, get_declaration
from swarm.wire.messages.exec import ExecInput, ReadExecInput

DECLARED = get_declaration(ReadExecInput(""))


@define(eq=False)
class Keyboard:
    """A fake terminal that provides the input for each of an operator's exec sessions."""

    sessions: dict[str, IncomingCall] = field(factory=dict)
    ready: trio.Event = field(factory=trio.Event)

    def handle(self, incoming: IncomingCall) -> None:
        """Accept the daemon's request to read a session's input."""
        self.sessions[decode_message(DECLARED, incoming.open.body).session] = incoming
        self.ready.set()
        self.ready = trio.Event()

    async def type(self, session: str, item: ExecInput) -> None:
        while session not in self.sessions:
            await self.ready.wait()
        await self.sessions[session].send(encode_reply(DECLARED, item))


def get_keyboard(world: World) -> Keyboard:
    """Return the world's keyboard, and install it first if necessary."""
    if not isinstance(world.links.handler, Keyboard):
        world.links.handler = Keyboard()
    return world.links.handler
