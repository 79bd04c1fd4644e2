"""Adds encrypted tunnels to a simulated world, and provides the faults that affect them.

    wire = enable_tunnels(world)
    await world.boot(managers=3, workers=2)
    with trio.move_on_after(60):
        await draw_faults(world, make_tunnel_faults(wire))

From then on, every frame between nodes must be accepted, whatever happens to keys, daemons and connections.
"""

from __future__ import annotations

from collections.abc import Mapping

import trio

from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.networks import find_network_members
from swarm.testing.checks.tunnels import TunnelChecker
from swarm.testing.doubles.tunnels import MemoryTunnels, SimulatedTunnelNetwork
from swarm.testing.faults import FAULTS, WorldAction, pick_manager
from swarm.testing.sim.machine import SimMachine
from swarm.testing.world import World
from swarm.wire.messages.control import RotateTunnelKeys

STANDARD_FAULT_NAMES = ("crash", "cut", "isolate", "one-way", "partition", "pause", "power", "restart")
"""The names of the standard faults that are injected along with tunnel faults. None of them removes a node from the
cluster.
"""


def enable_tunnels(world: World) -> SimulatedTunnelNetwork:
    """Enable encrypted tunnels on all hosts that are added from now on. After each change to a tunnel, check that the
    hosts still accept each other's frames.
    """
    entropy = SeededEntropy(f"tunnels {world.seed}")

    def can_deliver_handshake(source: str, target: str) -> bool:
        return not world.network.is_blocked(source, target) and entropy.uniform(0.0, 1.0) >= wire.loss

    def is_member(host: str) -> bool:
        store, node_id = world.checkers.store, world.nodes[host].node_id
        return any(node_id in find_network_members(store, network) for network in store.networks.all())

    def check_frames() -> None:
        if problem := checker.find_violation():
            world.checkers.fail(problem)

    def add_tunnels(machine: SimMachine) -> None:
        machine.tunnels = MemoryTunnels(machine.name, wire, machine.clock, machine.tasks.bridges)

    wire = SimulatedTunnelNetwork(can_deliver_handshake, check_frames)
    checker = TunnelChecker(wire, is_member)
    world.on_machine = add_tunnels
    return wire


def make_tunnel_faults(wire: SimulatedTunnelNetwork) -> Mapping[str, WorldAction]:
    """Return the faults for a world with tunnels: key rotation, lost handshake messages, and a subset of the standard
    faults.
    """

    async def drop_handshake_messages(world: World) -> None:
        """Drop some or all handshake messages for a while."""
        wire.loss = world.entropy.uniform(0.2, 1.2)
        try:
            await trio.sleep(world.entropy.uniform(1.0, 60.0))
        finally:
            wire.loss = 0.0

    return {
        **{name: FAULTS[name] for name in STANDARD_FAULT_NAMES},
        "lose-messages": drop_handshake_messages,
        "replace-keys": rotate_tunnel_keys,
    }


async def rotate_tunnel_keys(world: World) -> None:
    """Make all nodes rotate their tunnel keys, as an operator would."""
    try:
        await world.ask(pick_manager(world), RotateTunnelKeys())
    except SwarmError as error:
        world.checkers.probe(f"replacing keys {error.code.value}")
