"""The ports that one daemon incarnation uses on a simulated host.

A crash revokes all of them at once; see `disk.py`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import trio

from swarm.actors.context import NodeNet
from swarm.actors.networks.messages import NameServer
from swarm.executors.base import Executor
from swarm.executors.capabilities import LoadBalancing, Networking, SharesImages
from swarm.executors.registry import ExecutorRegistry
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import NodeNumber
from swarm.model.specs import DiskSpace, MemorySpace
from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.payload import WebhookRequest
from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.firewalls.facts import Denial, InboundPort
from swarm.plan.networks.names import NameTable
from swarm.ports.backups.restic import Restic
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy, SeededEntropy
from swarm.ports.ingress.proxy import Proxy
from swarm.ports.log_files import LogFiles
from swarm.ports.network.internet import Internet
from swarm.ports.network.pings import NO_ANSWER_MESSAGE
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.raft_log.store import LogStore
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.storage.task_files import TaskFiles
from swarm.ports.storage.task_store import TaskStore
from swarm.ports.system.cpu_time import CpuTime
from swarm.ports.system.freeze import FREEZE_DELAY_S
from swarm.ports.system.own_usage import DaemonUsage
from swarm.ports.volumes.csi_plugins import CsiPlugins
from swarm.ports.volumes.storage import VolumeAccess
from swarm.ports.wireguard import TunnelDevices
from swarm.testing.doubles.internet import SimInternet
from swarm.testing.doubles.proxy import MemoryProxy
from swarm.testing.doubles.restic import MemoryRestic
from swarm.testing.doubles.ssh_account import MemorySshAccount
from swarm.testing.sim.deterministic import CURRENT_PROCESS, continue_process, stop_process
from swarm.testing.sim.dialling import SimNet
from swarm.testing.sim.disk import SimFiles, SimLog, SimLogFiles, SimTaskFiles, SimTaskStore
from swarm.testing.sim.docker_socket import SimDockerSocket
from swarm.testing.sim.executor import SimBalancingExecutor, SimExecutor, SimNetworkedExecutor, SimSharingExecutor
from swarm.testing.sim.images import SharingExecutor
from swarm.testing.sim.machine import MANAGER_PORT, SimMachine, WireLevel, simulated_executors
from swarm.testing.sim.net import DaemonIncarnation, SimNetwork, listen_local_simulated, make_revocable_method
from swarm.testing.sim.streams import SimStreams
from swarm.testing.sim.virtual_time import call_at
from swarm.transfer.service import TransferService
from swarm.wire.local import LocalListener
from swarm.wire.websocket.net import open_net


class SimNameServer:
    """A simulated `actors.networks.messages.NameServer` for one daemon incarnation. Tests look up names directly in its
    table.
    """

    def __init__(self, machine: SimMachine) -> None:
        self._answering = machine.tasks.bridges.answering

    async def serve(self, place: NodeNetwork, names: NameTable, find_asker: object) -> None:
        """Serve a network's names until canceled."""
        self._answering[place.gateway] = names
        try:
            await trio.sleep_forever()
        finally:
            if self._answering.get(place.gateway) is names:
                del self._answering[place.gateway]


class SimProxy:
    """A simulated `ports.ingress.proxy.Proxy` for one daemon incarnation."""

    restore = make_revocable_method(MemoryProxy.restore)
    apply = make_revocable_method(MemoryProxy.apply)
    wait_for_exit = make_revocable_method(MemoryProxy.wait_for_exit)
    read_counters = make_revocable_method(MemoryProxy.read_counters)
    read_log = make_revocable_method(MemoryProxy.read_log)
    stop = make_revocable_method(MemoryProxy.stop)

    def __init__(self, machine: SimMachine, life: DaemonIncarnation) -> None:
        self._life = life
        self._inner = machine.proxy

    def is_binary_replaced(self) -> bool:
        return self._inner.is_binary_replaced()


class SimPorts:
    """The simulated `actors.context.NodePorts` for one daemon incarnation."""

    def __init__(
        self,
        machine: SimMachine,
        network: SimNetwork,
        level: WireLevel = WireLevel.FRAMES,
        make_executors: Callable[[SimMachine], Iterable[Executor]] = simulated_executors,
    ) -> None:
        self.machine = machine
        self._level = level
        self._make_executors = make_executors
        self.life = DaemonIncarnation(machine.name)
        self.clock: Clock = machine.clock
        machine.runs += 1
        self.entropy: Entropy = SeededEntropy(f"{machine.entropy.bytes(8).hex()} {machine.name} {machine.runs}")
        self._network = network
        self.is_shutting_down = False
        self.shutdown_noticed_at: float | None = None
        self.killed_at = 0.0
        """The trio time at which the service manager kills a daemon that it has asked to stop."""

    def open_state(self, path: Path) -> StateDir:
        return StateDir(SimFiles(self.machine, self.life))

    @asynccontextmanager
    async def open_net(self) -> AsyncIterator[NodeNet]:
        if self._level is WireLevel.FRAMES:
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
        """Return None, because a simulated host has no Docker Engine to connect to."""
        await trio.lowlevel.checkpoint()
        return None

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None:
        """Return None, because a simulated host has no plugin sockets."""
        await trio.lowlevel.checkpoint()
        return None

    def open_log_store(self, state: StateDir, data_key: bytes, older_keys: Sequence[bytes] = ()) -> LogStore:
        return SimLog(self.machine, self.life, (data_key, *older_keys))

    def open_task_store(self, state: StateDir) -> TaskStore:
        return SimTaskStore(self.machine, self.life)

    def open_log_files(self, state: StateDir) -> LogFiles:
        return SimLogFiles(self.machine, self.life)

    def open_task_files(self, file: NodeFile, state: StateDir) -> TaskFiles:
        return SimTaskFiles(self.machine, self.life)

    async def is_machine_stopping(self) -> bool:
        if self.is_shutting_down:
            self.shutdown_noticed_at = trio.current_time()
        return self.is_shutting_down

    def extend_stop_timeout(self, seconds: float) -> None:
        self.killed_at = max(self.killed_at, trio.current_time() + seconds)

    def check_executor(self, name: str) -> None:
        """Do nothing; the executors of a simulated host always respond."""

    def executors(self, file: NodeFile, state: StateDir) -> ExecutorRegistry:
        """Create new executors for this daemon incarnation."""
        executors = self._make_executors(self.machine)
        return ExecutorRegistry({executor.kind: self._wrap_executor(executor) for executor in executors}, {})

    def _wrap_executor(self, executor: Executor) -> Executor:
        if isinstance(executor, SharingExecutor):
            return SimSharingExecutor(executor, self.life)
        if isinstance(executor, Networking):
            if isinstance(executor, LoadBalancing):
                return SimBalancingExecutor(executor, executor, executor, self.life)
            return SimNetworkedExecutor(executor, executor, self.life)
        return SimExecutor(executor, self.life)

    def make_image_mover(self, executor: SharesImages, state: StateDir) -> TransferService:
        """Return the image mover of a simulated engine (see `testing/sim/images.py`)."""
        assert isinstance(executor, SimSharingExecutor), (
            "expected a SimSharingExecutor, the only simulated executor that shares images"
        )
        return executor.mover

    def make_volume_access(self, executor: SharesImages, state: StateDir | None = None) -> VolumeAccess | None:
        """Return access to the volumes that the scenario has configured for the host, if any."""
        return None if self.machine.volumes is None else self.machine.volumes(self.life)

    def make_prune_guard(self, executor: SharesImages, state: StateDir) -> None:
        """Return None, because simulated engines are never pruned."""

    def make_csi_plugins(self, state: StateDir) -> CsiPlugins | None:
        """Return the CSI plugins that the scenario has configured for the host, if any."""
        return None if self.machine.drivers is None else self.machine.drivers(self.life)

    def make_restic(self, state: StateDir) -> Restic:
        return MemoryRestic(self.machine.name, self.machine.restic, lambda: not self.life.revoked)

    def make_tunnel_devices(self) -> TunnelDevices | None:
        return self.machine.tunnels

    async def open_data_plane(self, file: NodeFile) -> DataPlane:
        await trio.lowlevel.checkpoint()
        return self.machine.plane

    def has_proxy(self, file: NodeFile, state: StateDir) -> bool:
        return self.machine.proxy.files is not None

    def make_proxy(self, file: NodeFile, state: StateDir) -> Proxy:
        return SimProxy(self.machine, self.life)

    def make_name_server(self, *node: object, forwards: bool = True) -> NameServer:
        return SimNameServer(self.machine)

    async def resolve_address(self, host: str) -> str:
        """Return `host` unchanged, because a simulated host's name is its address."""
        return host

    def hostname(self) -> str:
        return self.machine.name

    async def get_full_hostname(self) -> str:
        return self.machine.name

    def make_ssh_account(self, state: StateDir) -> MemorySshAccount:
        return self.machine.ssh_account

    def make_host_network(self) -> None:
        """Return None, because simulated hosts have no devices."""

    def has_address(self, address: str) -> bool:
        return True

    def detect_advertise_host(self, former: str, others: Sequence[str], *, is_ipv6_only: bool = False) -> str:
        return self.machine.name

    def get_interface_address(self, name: str) -> str:
        """Return "", because simulated hosts have names instead of addresses."""
        return ""

    def freeze_processes(self, processes: Collection[int], seconds: float) -> None:
        """Freeze the daemon for `seconds`. `processes` is ignored, because simulated tasks have no processes."""
        process, now = CURRENT_PROCESS.get(), trio.current_time()
        call_at(now + FREEZE_DELAY_S, lambda: stop_process(process))
        call_at(now + FREEZE_DELAY_S + seconds, lambda: continue_process(process))

    async def measure_usage(self, state: StateDir) -> DaemonUsage:
        """Return an empty `DaemonUsage`. All simulated daemons run in one process, so their resource usage cannot be
        measured separately.
        """
        await trio.lowlevel.checkpoint()
        return DaemonUsage()

    def measure_cpu_time(self) -> CpuTime:
        """Return the CPU time that the scenario has configured for the host."""
        return self.machine.read_cpu_time()

    async def load_usage(self, state: StateDir, slots: Sequence[int]) -> list[bytes]:
        await trio.lowlevel.checkpoint()
        return state.load_usage(slots)

    async def save_usage(self, state: StateDir, slot: int, data: bytes) -> None:
        await trio.lowlevel.checkpoint()
        state.save_usage(slot, data)

    async def measure_disks(self, state: StateDir, directories: Sequence[str]) -> Sequence[DiskSpace]:
        """Return the disks that the scenario has configured for the host."""
        await trio.lowlevel.checkpoint()
        return self.machine.disks

    async def measure_memory(self) -> MemorySpace | None:
        """Return the memory that the scenario has configured for the host."""
        await trio.lowlevel.checkpoint()
        return self.machine.memory_space

    async def post_webhook(self, url: str, request: WebhookRequest) -> WebhookResponse:
        """Pass the request to the scenario's receiver. Without one, the connection is refused."""
        await trio.lowlevel.checkpoint()
        if self.machine.post_webhook is None:
            return WebhookResponse(error="cannot connect to the receiver: Connection refused")
        return await self.machine.post_webhook(url, request)

    def make_internet(self) -> Internet:
        """Return the scenario's internet. Without one, no host name resolves."""
        return self.machine.internet or SimInternet()

    async def probe_connection(self, address: str) -> str:
        """Return why a connection to this address would fail in the simulated network, or "" if it would succeed."""
        await trio.lowlevel.checkpoint()
        if not address.endswith(f":{MANAGER_PORT}"):  # a published port
            return NO_ANSWER_MESSAGE if address in self._network.closed else ""
        listener, source = self._network.find_listener(address), self.machine.name
        if listener is None:
            return "connection refused"
        target = listener.life.host
        return (
            NO_ANSWER_MESSAGE
            if self._network.is_blocked(source, target) or self._network.is_blocked(target, source)
            else ""
        )

    async def probe_packet_sizes(self, addresses: Collection[str], sizes: Collection[int]) -> Mapping[str, int]:
        """Return the largest packet size that gets a reply from each address. Packets of any size get a reply unless
        the scenario has set a limit.
        """
        await trio.lowlevel.checkpoint()
        return {address: min(max(sizes), self.machine.passing.get(address, max(sizes))) for address in addresses}

    async def probe_gateways(self, network: int, nodes: Collection[NodeNumber]) -> frozenset[NodeNumber] | None:
        """Return the nodes whose gateways respond. Every gateway responds unless the scenario has made it unreachable."""
        await trio.lowlevel.checkpoint()
        return frozenset(nodes) - self.machine.unheard

    async def probe_service(self, process: int, resolver: str, name: str) -> str:
        """Return "", because simulated containers do no real DNS lookups."""
        await trio.lowlevel.checkpoint()
        return ""

    async def find_firewall_denials(self, ports: Sequence[InboundPort]) -> tuple[Denial, ...]:
        """Return nothing, because a simulated host has no firewall."""
        await trio.lowlevel.checkpoint()
        return ()

    async def check_machine(self, state: StateDir) -> MachineFacts:
        """Return the `MachineFacts` that the scenario has configured for the host."""
        await trio.lowlevel.checkpoint()
        return self.machine.facts

    def pid(self) -> int:
        """Return the number of this daemon incarnation in place of a process ID."""
        return self.machine.runs
