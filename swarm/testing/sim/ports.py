"""The ports that one run of a daemon uses on a simulated machine.

A crash revokes all of them at once: see `disk.py`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import trio

from swarm.actors.context import NodeNet
from swarm.actors.networks.messages import NameServer
from swarm.executors.base import Executor
from swarm.executors.capabilities import Balancing, Networking, SharesImages
from swarm.executors.registry import Executors
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import NodeNumber
from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.networks.names import NameTable
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy, SeededEntropy
from swarm.ports.network.pings import NO_ANSWER
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.raft_log.store import LogStore
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.storage.task_files import TaskFiles
from swarm.ports.storage.task_store import TaskStore
from swarm.ports.system.freeze import BEGINS_S
from swarm.ports.system.own_usage import Usage
from swarm.ports.volumes.csi_plugins import VolumeDrivers
from swarm.ports.volumes.storage import VolumeAccess
from swarm.ports.wireguard import TunnelDevices
from swarm.testing.sim.deterministic import PROCESS, continue_process, stop_process
from swarm.testing.sim.dialling import SimNet
from swarm.testing.sim.disk import SimFiles, SimLog, SimTaskFiles, SimTaskRecord
from swarm.testing.sim.docker_socket import SimDockerSocket
from swarm.testing.sim.executor import SimBalancingExecutor, SimExecutor, SimNetworkedExecutor, SimSharingExecutor
from swarm.testing.sim.images import SharingExecutor
from swarm.testing.sim.machine import PORT, Level, SimMachine, simulated_executors
from swarm.testing.sim.net import Life, SimNetwork, listen_local_simulated
from swarm.testing.sim.streams import SimStreams
from swarm.testing.sim.virtual_time import call_at
from swarm.transfer.service import TransferService
from swarm.wire.local import LocalListener
from swarm.wire.websocket.net import open_net


class SimNameServer:
    """`actors.networks.messages.NameServer` for one run. Names are looked up in the table directly."""

    def __init__(self, machine: SimMachine) -> None:
        self._answering = machine.tasks.bridges.answering

    async def serve(self, place: NetworkPlace, names: NameTable, find_asker: object) -> None:
        """Serve names until cancelled."""
        self._answering[place.gateway] = names
        try:
            await trio.sleep_forever()
        finally:
            if self._answering.get(place.gateway) is names:
                del self._answering[place.gateway]


class SimPorts:
    """`actors.context.NodePorts` for one run of a daemon."""

    def __init__(
        self,
        machine: SimMachine,
        network: SimNetwork,
        level: Level = Level.FRAMES,
        make_executors: Callable[[SimMachine], Iterable[Executor]] = simulated_executors,
    ) -> None:
        self.machine = machine
        self._level = level
        self._make_executors = make_executors
        self.life = Life(machine.name)
        self.clock: Clock = machine.clock
        machine.runs += 1
        self.entropy: Entropy = SeededEntropy(f"{machine.entropy.bytes(8).hex()} {machine.name} {machine.runs}")
        self._network = network

    def open_state(self, path: Path) -> StateDir:
        return StateDir(SimFiles(self.machine, self.life))

    @asynccontextmanager
    async def open_net(self) -> AsyncIterator[NodeNet]:
        if self._level is Level.FRAMES:
            yield SimNet(self._network, self.life, self.clock)
            return
        async with open_net(streams=SimStreams(self._network, self.life)) as net:
            yield net

    def open_local(self, path: str) -> AbstractAsyncContextManager[LocalListener]:
        return listen_local_simulated(self._network, self.life, path)

    def open_docker_socket(
        self, path: str, group: str
    ) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        return self.machine.docker.open()

    def open_containers_socket(
        self, path: str
    ) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        return SimDockerSocket().open()  # simulated tasks mount nothing

    def open_http(self, address: str) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        return self.machine.http.open()

    async def dial_engine(self) -> trio.abc.HalfCloseableStream | None:
        """None: a simulated machine has no engine, only its tasks."""
        await trio.lowlevel.checkpoint()
        return None

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None:
        """None: the same."""
        await trio.lowlevel.checkpoint()
        return None

    def log_store(self, state: StateDir, data_key: bytes, older_keys: Sequence[bytes] = ()) -> LogStore:
        return SimLog(self.machine, self.life, (data_key, *older_keys))

    def task_store(self, state: StateDir) -> TaskStore:
        return SimTaskRecord(self.machine, self.life)

    def task_files(self, file: NodeFile, state: StateDir) -> TaskFiles:
        return SimTaskFiles(self.machine, self.life)

    def check_executor(self, name: str) -> None:
        """Does nothing: executors of a simulated machine always answer."""

    def executors(self, file: NodeFile, state: StateDir) -> Executors:
        """New executor objects for this run."""
        made = self._make_executors(self.machine)
        return Executors({executor.kind: self._of_this_run(executor) for executor in made}, {})

    def _of_this_run(self, executor: Executor) -> Executor:
        if isinstance(executor, SharingExecutor):
            return SimSharingExecutor(executor, self.life)
        if isinstance(executor, Networking):
            if isinstance(executor, Balancing):
                return SimBalancingExecutor(executor, executor, executor, self.life)
            return SimNetworkedExecutor(executor, executor, self.life)
        return SimExecutor(executor, self.life)

    def image_mover(self, executor: SharesImages, state: StateDir) -> TransferService:
        """That of a simulated engine (`testing/sim/images.py`)."""
        assert isinstance(executor, SimSharingExecutor), "no other one shares images"
        return executor.mover

    def volume_access(self, executor: SharesImages) -> VolumeAccess | None:
        """Return the volumes that a story has given to the machine."""
        return None if self.machine.volumes is None else self.machine.volumes(self.life)

    def volume_drivers(self, state: StateDir) -> VolumeDrivers | None:
        """Those that a story has given to the machine."""
        return None if self.machine.drivers is None else self.machine.drivers(self.life)

    def tunnel_devices(self) -> TunnelDevices | None:
        return self.machine.tunnels

    async def data_plane(self, file: NodeFile) -> DataPlane:
        await trio.lowlevel.checkpoint()
        return self.machine.plane

    def name_server(self) -> NameServer:
        return SimNameServer(self.machine)

    async def address_of(self, host: str) -> str:
        """The name itself, since a simulated machine's name is its address."""
        return host

    def hostname(self) -> str:
        return self.machine.name

    async def full_hostname(self) -> str:
        return self.machine.name

    def outward_host(self, former: str, others: Sequence[str]) -> str:
        return self.machine.name

    def interface_address(self, name: str) -> str:
        """Empty: simulated machines have names in place of addresses."""
        return ""

    def stand_still(self, processes: Collection[int], seconds: float) -> None:
        """The daemon alone: simulated tasks have no processes."""
        process, now = PROCESS.get(), trio.current_time()
        call_at(now + BEGINS_S, lambda: stop_process(process))
        call_at(now + BEGINS_S + seconds, lambda: continue_process(process))

    async def usage(self, state: StateDir) -> Usage:
        """Nothing: a simulated machine shares this process with all others."""
        await trio.lowlevel.checkpoint()
        return Usage()

    async def why_no_connection(self, address: str) -> str:
        """Whether the simulated network lets a handshake pass."""
        await trio.lowlevel.checkpoint()
        if not address.endswith(f":{PORT}"):  # a published port
            return NO_ANSWER if address in self._network.closed else ""
        listener, here = self._network.listener_at(address), self.machine.name
        if listener is None:
            return "connection refused"
        there = listener.life.host
        return NO_ANSWER if self._network.is_blocked(here, there) or self._network.is_blocked(there, here) else ""

    async def largest_answered(self, addresses: Collection[str], sizes: Collection[int]) -> Mapping[str, int]:
        """All packets are answered but those that a story has taken away."""
        await trio.lowlevel.checkpoint()
        return {address: min(max(sizes), self.machine.passing.get(address, max(sizes))) for address in addresses}

    async def answering_gateways(self, network: int, nodes: Collection[NodeNumber]) -> frozenset[NodeNumber] | None:
        """All nodes but those that a story has taken away."""
        await trio.lowlevel.checkpoint()
        return frozenset(nodes) - self.machine.unheard

    async def why_not_found(self, process: int, resolver: str, name: str) -> str:
        """Nothing: simulated containers have no network."""
        await trio.lowlevel.checkpoint()
        return ""

    async def check_machine(self, state: StateDir) -> MachineFacts:
        """The facts that a story has given to the machine."""
        await trio.lowlevel.checkpoint()
        return self.machine.facts

    def pid(self) -> int:
        """The number of this run."""
        return self.machine.runs
