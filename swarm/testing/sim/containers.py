"""Simulates containers that can use the cluster's networks.

To enable them in a world, set `world.executors = simulated_containers`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network
from zlib import crc32

import trio
from attrs import evolve

from swarm.executors.base import NETWORK_PLUGIN, Executor, ExecutorError, Running, TemporaryError
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.ids import TaskId
from swarm.model.objects import TaskAddress
from swarm.model.reports.host_checks import HostFinding, NewDirectory, PathFacts, TaskCheck
from swarm.model.specs import BIND_CREATE_SOURCE, ContainerSpec, NodeDescription
from swarm.model.volumes.server_state import OpenedDatabase, ServerObservation
from swarm.testing.doubles.bridges import SimulatedBridge
from swarm.testing.executor import SimulatedController, SimulatedExecutor, SimulatedMachine, has_health_check
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.sim.writers import admit_container
from swarm.testing.tasks import SimulatedTask

CONTAINER_RUNTIME_KIND = "docker"
FIRST_ADDRESS_INDEX = 2
"""The index of the first container address in a node's address range. The preceding address belongs to the gateway."""


ENGINE_SUBNET = IPv4Network("172.17.0.0/16")
"""The subnet for containers that are not attached to any cluster network."""


def _compute_engine_address(task_id: TaskId) -> str:
    """Return the address of a container without a cluster network. It is a hash of the task ID, so it is almost always
    unique.
    """
    return str(ENGINE_SUBNET[crc32(task_id.encode()) % ENGINE_SUBNET.num_addresses])


class SimulatedContainerController(SimulatedController):
    """The controller of a simulated container, which has an address on each of its networks while it runs."""

    async def start(self) -> Running:
        """Start the task with the lowest free addresses. As with Docker Engine, a released address is soon reused."""
        running = await super().start()
        task = self._machine.tasks[self._workload.task_id]
        address = task.addresses[0].address if task.addresses else _compute_engine_address(self._workload.task_id)
        task.published_at = address
        return evolve(running, addresses=task.addresses, published_at=address)

    async def has_health_check(self) -> bool:
        await trio.lowlevel.checkpoint()
        return has_health_check(self._workload)

    async def survey_volumes(self) -> tuple[VolumeSurvey, ...]:
        """Return the content of the named volumes. Simulated containers have no anonymous ones."""
        await trio.lowlevel.checkpoint()
        self._machine.ask()
        spec, survey = self._workload.spec.task.runtime, self._machine.survey_volume
        assert isinstance(spec, ContainerSpec) and survey is not None, "a verification needs `SimVolumes`"
        return tuple(
            [evolve(survey(it.source), target=it.target) for it in spec.mounts if it.source and not it.read_only]
        )

    async def observe_server(self) -> ServerObservation:
        """Report that each database is open. It recovers until the task's script listens, if that ever does."""
        contents = frozenset({it.content for survey in await self.survey_volumes() for it in survey.databases})
        task = self._machine.tasks.get(self._workload.task_id)
        if task is None or task.started_at is None:
            return ServerObservation(contents, is_listening=False)
        is_ready = trio.current_time() >= task.started_at + (task.script.listens_s or 0.0)
        return ServerObservation(contents, tuple([OpenedDatabase(it, is_ready) for it in sorted(contents)]), is_ready)

    def _start_task(self, task: SimulatedTask) -> None:
        spec, missing = self._workload.spec.task.runtime, self._machine.missing_paths
        for mount in spec.mounts if missing and isinstance(spec, ContainerSpec) else ():
            if BIND_CREATE_SOURCE in mount.options:
                missing.discard(mount.source)
            elif mount.source in missing:
                raise ExecutorError(f"bind source path does not exist: {mount.source}")
        admit_container(self._machine, task)
        super()._start_task(task)
        if not task.addresses:
            task.addresses = tuple(self._allocate_address(network) for network in self._workload.networks)

    def _allocate_address(self, network: NodeNetwork) -> TaskAddress:
        used = {
            attachment.address
            for task in self._machine.tasks.values()
            if task.is_running
            for attachment in task.addresses
        }
        every = IPv4Network(network.range)
        index = next(
            index for index in range(FIRST_ADDRESS_INDEX, every.num_addresses) if str(every[index]) not in used
        )
        ipv6 = str(IPv6Network(network.range_ipv6)[index]) if network.range_ipv6 else ""
        return TaskAddress(network.name, str(every[index]), ipv6)


class SimulatedContainers(SimulatedExecutor):
    """The simulated `docker` executor for one incarnation of an agent. It also implements `Networking`."""

    controllers = SimulatedContainerController

    def __init__(self, machine: SimulatedMachine) -> None:
        super().__init__(machine, CONTAINER_RUNTIME_KIND)
        self.connections = machine.bridges.connections

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Return the node description with the cluster's network plugin added."""
        described = await super().describe(base)
        return evolve(described, plugins=tuple(sorted({*described.plugins, NETWORK_PLUGIN})))

    async def check_paths(self, paths: Sequence[str]) -> PathFacts:
        """See `ChecksHost`."""
        await trio.lowlevel.checkpoint()
        if self._machine.is_silent or self._machine.is_stalled:
            return PathFacts()
        missing = tuple([path for path in paths if path in self._machine.missing_paths])
        return PathFacts(tuple([path for path in paths if path not in missing]), missing)

    async def check_tasks(self, checks: Sequence[TaskCheck]) -> tuple[HostFinding, ...]:
        """Find nothing, because only its script can make a simulated task fail. See `ChecksHost`."""
        await trio.lowlevel.checkpoint()
        return ()

    async def create_directories(self, directories: Sequence[NewDirectory], *, is_dry_run: bool) -> tuple[str, ...]:
        """See `CreatesDirectories`."""
        await trio.lowlevel.checkpoint()
        missing = self._machine.missing_paths
        reasons = ["a parent is missing" if missing & {*it.required_parents} else "" for it in directories]
        missing -= {it.path for it, reason in zip(directories, reasons, strict=True) if not (reason or is_dry_run)}
        return tuple(reasons)

    async def connect(self, place: NodeNetwork, peers: frozenset[str]) -> None:
        """Create the bridge if necessary, and connect it to these hosts."""
        await trio.lowlevel.checkpoint()
        former = self._machine.bridges.by_number.get(place.number)
        services = former.services if former is not None and former.place.subnet == place.subnet else {}
        self._machine.bridges.by_number[place.number] = SimulatedBridge(place, peers, services)

    async def disconnect(self, number: int) -> None:
        await trio.lowlevel.checkpoint()
        self._machine.bridges.by_number.pop(number, None)

    async def balance(self, place: NodeNetwork, services: Mapping[str, Collection[str]]) -> None:
        """Route each virtual IP in `services` to its tasks' addresses."""
        await trio.sleep(self._machine.bridges.work_s)
        bridge = self._machine.bridges.by_number.get(place.number)
        if bridge is None:
            raise TemporaryError(f"network {place.name} is not connected on this node")
        bridge.services = {address: tuple(tasks) for address, tasks in services.items()}

    async def connected(self) -> frozenset[int]:
        """Return the network numbers of all bridges."""
        await trio.lowlevel.checkpoint()
        return frozenset(self._machine.bridges.by_number)


def simulated_containers(machine: SimMachine) -> Iterable[Executor]:
    """Return the executors for a world with containers: the default process executor and a container executor."""
    return (*simulated_executors(machine), SimulatedContainers(machine.tasks))
