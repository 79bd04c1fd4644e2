"""Operator commands that take a node out of service: `swarm drill`, `swarm node fence` and `swarm stop`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

import trio

from swarm.model.ids import NodeId
from swarm.model.states import NodeState
from swarm.runtime.errors import SwarmError
from swarm.testing.faults import WorldAction, pick_victim
from swarm.testing.world import World
from swarm.wire.messages.control import FenceNode
from swarm.wire.messages.drills import GetDrill, StartDrill
from swarm.wire.messages.node import StopNode
from tests.sim.storm.features.base import Action, Feature

DOWN_S = 25.0
"""How long an operator waits for a machine that was switched off to be reported DOWN."""


class Drills(Feature):
    name = "drills"

    def actions(self) -> Sequence[Action]:
        return (self.drill,)

    async def drill(self) -> None:
        seconds = self.draw.uniform(5.0, 25.0)
        id = await self.story.ask(StartDrill(self.pick_node().id, seconds))
        self.world.checkers.probe("drill started")
        await trio.sleep(seconds)
        await self.story.ask(GetDrill(id))


class Fencing(Feature):
    name = "fencing"

    def faults(self) -> Mapping[str, WorldAction]:
        return {"fenced": self._switch_off_and_fence, "swarm-stop": _stop_daemon}

    def actions(self) -> Sequence[Action]:
        return (self.fence,)

    async def fence(self) -> None:
        """Fence a node whose machine is down and runs nothing. Fencing any other would be the operator's mistake."""
        nodes = [node for node in self.world.nodes.values() if node.node_id and not node.is_up]
        node = self.draw.pick([node for node in nodes if not node.machine.tasks.list_running()])
        await self.story.ask(FenceNode(node.node_id))

    async def _switch_off_and_fence(self, world: World) -> None:
        node = pick_victim(world)
        if not node.is_up or not node.node_id:
            return
        id = NodeId(node.node_id)
        await world.crash(node.name, power=True)
        with trio.move_on_after(DOWN_S), suppress(SwarmError):
            while (record := self.store.node(id)) is not None and record.status.state is not NodeState.DOWN:
                await trio.sleep(0.5)
            if not node.is_up and not node.machine.tasks.list_running():  # another fault may have started it
                await self.story.ask(FenceNode(id))
                world.checkers.probe("node fenced")
        await trio.sleep(self.draw.uniform(0.1, 10.0))
        if not node.is_up:
            world.start(node.name)


async def _stop_daemon(world: World) -> None:
    """Run `swarm stop`. The simulated service manager starts the daemon again."""
    with suppress(SwarmError):
        await world.ask(pick_victim(world).name, StopNode(), to="node")
