"""Overlay networks, service addresses and ingress ports. `World.converge` checks every node's names and packet tables."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import trio
from attrs import evolve

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.specs import NetworkAttachment, Port, ServiceSpec
from swarm.model.states import EndpointMode, PublishMode
from swarm.testing.faults import WorldAction
from swarm.testing.sim.machine import SimMachine
from swarm.testing.tunnels import enable_tunnels, make_tunnel_faults
from swarm.wire.messages.control import RotateTunnelKeys
from swarm.wire.messages.networks import CreateNetwork, RemoveNetworks
from swarm.wire.messages.node import LeaveCluster
from tests.sim.storm.features.base import Action, Feature
from tests.sim.storm.features.containers import is_container

NETWORKS = ("shop_front", "blog_back")
HANDSHAKE_S = 30.0


class Networks(Feature):
    name = "networks"
    requires = ("containers",)

    async def after_boot(self) -> None:
        for name in NETWORKS:
            await self._create(name)

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if not is_container(spec):
            return spec
        names = [name for name in NETWORKS if self.draw.one_in(2) and self.store.networks.get_by_name(name) is not None]
        ports = [port for port in spec.ports if port.mode is not PublishMode.INGRESS]
        if not ports and self.draw.one_in(3):
            ports.append(Port(80, mode=PublishMode.INGRESS))
        return evolve(
            spec,
            task=evolve(spec.task, networks=tuple(map(NetworkAttachment, names))),
            ports=tuple(ports),
            endpoint_mode=self.draw.pick(list(EndpointMode)),
        )

    def actions(self) -> Sequence[Action]:
        return (self.recreate,)

    async def recreate(self) -> None:
        """Remove a network, which is refused while it is in use, and create it again."""
        name = self.draw.pick(NETWORKS)
        if self.store.networks.get_by_name(name) is not None:
            await self.story.ask(RemoveNetworks((name,)))
        await self._create(name)

    async def _create(self, name: str) -> None:
        is_encrypted = self.story.feature(Tunnels) is not None
        await self.story.ask(CreateNetwork(name, is_encrypted=is_encrypted, is_attachable=True))


class Tunnels(Feature):
    """Encrypted networks, with key rotation and lost handshakes.

    The invariant that no frame is ever rejected holds only while the set of nodes is unchanged, because a removal or a
    restore reaches the two ends of a tunnel at different times. After either, frames must be accepted again by the end
    of the scenario.
    """

    name = "tunnels"
    requires = ("networks",)

    def before_boot(self) -> None:
        # `enable_tunnels` overwrites `World.on_machine`, which the scenario needs for all features.
        on_machine = self.world.on_machine
        self._wire = enable_tunnels(self.world)
        self._add_devices, self.world.on_machine = self.world.on_machine, on_machine
        self.world.checkers.on_event.append(self._note_removal)
        self.world.checkers.on_message.append(self._note_leave)

    def _note_removal(self, event: Event) -> None:
        if event.kind is Kind.NODE and event.after is None:
            self._check_only_at_end()

    def _note_leave(self, message: object) -> None:
        if isinstance(message, LeaveCluster):
            self._check_only_at_end()

    def restored(self) -> None:
        self._check_only_at_end()

    def _check_only_at_end(self) -> None:
        self._wire.on_change = lambda: None

    async def check(self) -> None:
        machines = self._wire.machines.values()
        with trio.move_on_after(HANDSHAKE_S):
            while refused := [
                (one.host, to, why)
                for one in machines
                for to in one.get_destinations()
                if (why := one.explain_rejection(to))
            ]:
                await trio.sleep(1.0)
        if refused:
            self.world.checkers.fail(f"frames between nodes are still refused: {sorted(refused)}")

    def equip(self, machine: SimMachine) -> None:
        self._add_devices(machine)

    def actions(self) -> Sequence[Action]:
        return (self.rotate_keys,)

    async def rotate_keys(self) -> None:
        """Run `swarm node rotate-keys` for one node or for all."""
        await self.story.ask(RotateTunnelKeys(() if self.draw.one_in(2) else (self.pick_node().id,)))

    def faults(self) -> Mapping[str, WorldAction]:
        return {"lose-messages": make_tunnel_faults(self._wire)["lose-messages"]}
