"""Simulated containers, which can use the cluster's networks. Enable them in a world with

world.executors = simulated_containers
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Network, IPv6Network
from zlib import crc32

import trio
from attrs import evolve

from swarm.executors.base import NETWORK_PLUGIN, Executor, Running, TemporaryError
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import TaskId
from swarm.model.objects import TaskAddress
from swarm.model.specs import NodeDescription
from swarm.testing.doubles.bridges import Bridge
from swarm.testing.executor import SimulatedController, SimulatedExecutor, SimulatedMachine
from swarm.testing.sim.machine import SimMachine, simulated_executors

KIND = "docker"
FIRST_ADDRESS = 2
"""The first address for containers in a node's range; the gateway has the one before."""


ENGINE_SUBNET = IPv4Network("172.17.0.0/16")
"""The addresses of containers without a network of the cluster."""


def _engine_address(task_id: TaskId) -> str:
    """The address of a container without a network of the cluster: another one for each task, as good as always."""
    return str(ENGINE_SUBNET[crc32(task_id.encode()) % ENGINE_SUBNET.num_addresses])


class ContainerController(SimulatedController):
    """A task with an address on each of its networks while it runs."""

    async def start(self) -> Running:
        """Start the task with the lowest free addresses, as an engine does: a released address is soon used again."""
        running = await super().start()
        task = self._machine.tasks[self._workload.task_id]
        if not task.addresses:
            task.addresses = tuple(self._address(place) for place in self._workload.networks)
        place = task.addresses[0].address if task.addresses else _engine_address(self._workload.task_id)
        return evolve(running, addresses=task.addresses, published_at=place)

    def _address(self, place: NetworkPlace) -> TaskAddress:
        taken = {one.address for task in self._machine.tasks.values() if task.is_running for one in task.addresses}
        every = IPv4Network(place.range)
        index = next(index for index in range(FIRST_ADDRESS, every.num_addresses) if str(every[index]) not in taken)
        ipv6 = str(IPv6Network(place.range_ipv6)[index]) if place.range_ipv6 else ""
        return TaskAddress(place.name, str(every[index]), ipv6)


class SimulatedContainers(SimulatedExecutor):
    """The executor `docker` during one life of an agent, with its `Networking`."""

    controllers = ContainerController

    def __init__(self, machine: SimulatedMachine) -> None:
        super().__init__(machine, KIND)

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Add the plugin for the cluster's networks."""
        described = await super().describe(base)
        return evolve(described, plugins=tuple(sorted({*described.plugins, NETWORK_PLUGIN})))

    async def connect(self, place: NetworkPlace, peers: frozenset[str]) -> None:
        """Create the bridge if necessary, and connect it to these machines."""
        await trio.lowlevel.checkpoint()
        former = self._machine.bridges.by_number.get(place.number)
        services = former.services if former is not None and former.place.subnet == place.subnet else {}
        self._machine.bridges.by_number[place.number] = Bridge(place, peers, services)

    async def disconnect(self, number: int) -> None:
        await trio.lowlevel.checkpoint()
        self._machine.bridges.by_number.pop(number, None)

    async def balance(self, place: NetworkPlace, services: Mapping[str, Collection[str]]) -> None:
        """Lead these addresses to these tasks."""
        await trio.sleep(self._machine.bridges.work_s)
        bridge = self._machine.bridges.by_number.get(place.number)
        if bridge is None:
            raise TemporaryError(f"network {place.name} is not connected on this node")
        bridge.services = {address: tuple(tasks) for address, tasks in services.items()}

    async def connected(self) -> frozenset[int]:
        """Numbers of all bridges."""
        await trio.lowlevel.checkpoint()
        return frozenset(self._machine.bridges.by_number)


def simulated_containers(machine: SimMachine) -> Iterable[Executor]:
    """The executors of a world with containers: the usual one for processes, and one for containers."""
    return (*simulated_executors(machine), SimulatedContainers(machine.tasks))
