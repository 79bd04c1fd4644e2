"""Implements `NodePorts` for the real host."""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from socket import SocketType
from typing import TYPE_CHECKING, cast

import trio

from swarm.actors.context import NodeNet
from swarm.actors.networks.handover import HandoverNameServer
from swarm.actors.networks.journal import ResolverSettings
from swarm.actors.networks.messages import NameServer
from swarm.executors.base import ExecutorContext, ExecutorUnavailable
from swarm.executors.capabilities import SharesImages
from swarm.executors.registry import AUTO_EXECUTOR_NAME, ExecutorRegistry, open_executors
from swarm.model.addresses.host_port import is_loopback
from swarm.model.ids import ClusterId, NodeId, NodeNumber
from swarm.model.specs import DiskSpace, MemorySpace
from swarm.model.volumes.prune_guard import PRUNE_GUARD_FILE
from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.payload import WebhookRequest
from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.firewalls.facts import Denial, InboundPort
from swarm.ports import threads
from swarm.ports.clock import Clock, SystemClock
from swarm.ports.entropy import Entropy, SystemEntropy
from swarm.ports.ingress.location import find_proxy_directory
from swarm.ports.ingress.proxy import Proxy
from swarm.ports.log_files import DiskLogFiles, LogFiles
from swarm.ports.network.arp import probe_gateways
from swarm.ports.network.engine_net import dial_engine, dial_plugin, get_engine_group, strip_own_docker_host
from swarm.ports.network.host_names import get_fqdn, resolve_host
from swarm.ports.network.host_network import HostNetwork, SystemHostNetwork
from swarm.ports.network.internet import Internet
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.machine_net import (
    detect_outward_address,
    get_interface_address,
    get_machine_hostname,
    has_address,
)
from swarm.ports.network.net import DialError
from swarm.ports.network.pings import probe_packet_sizes, probe_tcp_port
from swarm.ports.network.tcp_listener import listen_tcp
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.published_ports.machine_plane import HostDataPlane
from swarm.ports.service_manager import extend_timeout, get_watchdog
from swarm.ports.ssh_account import SshAccount, SystemSshAccount
from swarm.ports.storage.disk import change_owner, make_directory, set_mode
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.paths import CONTAINERS_SOCKET, RESTIC_CACHE
from swarm.ports.storage.state_dir import StateDir, open_state_dir
from swarm.ports.storage.task_files import DiskTaskFiles, TaskFiles, list_task_file_roots
from swarm.ports.storage.task_store import SqliteTaskStore, TaskStore
from swarm.ports.system.available_memory import measure_memory
from swarm.ports.system.checkup import collect_machine_facts
from swarm.ports.system.cpu_time import CpuTime, measure_cpu_time
from swarm.ports.system.disk_space import measure_disk_space
from swarm.ports.system.dns_handover import connect_to_interim_resolver
from swarm.ports.system.freeze import freeze_processes, walk_process_tree
from swarm.ports.system.netns_probe import probe_service
from swarm.ports.system.own_usage import DaemonUsage, measure_own_usage
from swarm.ports.system.shutdown import is_machine_stopping
from swarm.ports.volumes.csi_plugins import CsiPlugins, HostCsiPlugins
from swarm.ports.wireguard import TunnelDevices, WireGuard
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.addresses import split_address
from swarm.wire.internet import SystemInternet
from swarm.wire.local import SOCKET_PATH_BYTES_MAX, LocalListener, listen_local, open_local_listener
from swarm.wire.webhooks import post_webhook
from swarm.wire.websocket.net import open_net

if TYPE_CHECKING:
    from swarm.ports.backups.restic import Restic
    from swarm.ports.storage.raft_log.store import LogStore
    from swarm.ports.volumes.storage import PruneGuard, VolumeAccess
    from swarm.transfer.service import TransferService

SOCKET_DIR_MODE = 0o755
"""The mode of the Docker socket's directory. The socket's own mode controls who may connect."""
GROUP_TRAVERSE_MODE = 0o710
"""The directory mode that lets the group traverse the state directory without listing it."""
CONTAINERS_DIR_MODE = 0o755
"""The mode of the directory that holds the Docker API socket for containers. The enclosing state directory keeps other
local users out.
"""


def _locate_prune_guard(state: StateDir) -> Path:
    return state.path("images") / PRUNE_GUARD_FILE


class SystemPorts:
    """The implementation of `NodePorts` for the real host."""

    def __init__(self, open_files: int = 0, env: dict[str, str] | None = None) -> None:
        """Initialize the ports. See `ExecutorContext` for `open_files`. `env` defaults to this process's environment."""
        self._open_files = open_files
        self._env = dict(os.environ) if env is None else env
        self._state_root: Path | None = None
        self._interim_resolver: SocketType | None = None
        """An idle connection, which tells the interim DNS resolver that this daemon will take over when it is ready."""
        self._checkups = trio.CapacityLimiter(1)
        self.clock: Clock = SystemClock()
        self.entropy: Entropy = SystemEntropy()

    def open_state(self, path: Path) -> StateDir:
        """Open and lock the state directory."""
        state = open_state_dir(path)
        self._state_root = state.root
        self._interim_resolver = self._interim_resolver or connect_to_interim_resolver(state.root)
        return state

    def open_net(self) -> AbstractAsyncContextManager[NodeNet]:
        """Open the network, which uses WebSockets over TLS."""
        return cast("AbstractAsyncContextManager[NodeNet]", open_net())

    def open_local(self, path: str) -> AbstractAsyncContextManager[LocalListener]:
        """Listen on the local Unix socket."""
        return open_local_listener(path)

    @asynccontextmanager
    async def open_docker_socket(
        self, path: str, group: str
    ) -> AsyncIterator[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen on the Unix socket for Docker clients.

        Its directory is created if it is missing, because /run is empty after a boot. If the socket is in the state
        directory, `group` is allowed to traverse that directory.
        """
        directory = Path(path).parent
        try:
            make_directory(str(directory), SOCKET_DIR_MODE)
        except OSError as error:
            raise DialError(f"cannot create the directory of the local socket {path}: {error.strerror}") from error
        async with listen_local(path, group, "--docker-socket") as listener:
            if group and directory == self._state_root:
                change_owner(str(directory), -1, os.stat(path).st_gid)
                set_mode(str(directory), GROUP_TRAVERSE_MODE)
            yield listener

    @asynccontextmanager
    async def open_containers_socket(self, path: str) -> AsyncIterator[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen on the Unix socket for Docker clients inside containers, which reach the socket by mounting its directory."""
        make_directory(str(Path(path).parent), CONTAINERS_DIR_MODE)
        async with listen_local(path, get_engine_group(self._env)) as listener:
            yield listener

    def open_http(self, address: str) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen on a TCP port."""
        return listen_tcp(*split_address(address))

    async def dial_engine(self) -> trio.abc.HalfCloseableStream | None:
        """Connect to the engine that this process's environment specifies."""
        return await dial_engine(self._env)

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None:
        """Connect to a plugin of the host's engine."""
        return await dial_plugin(socket)

    def open_log_store(self, state: StateDir, data_key: bytes, older_keys: Sequence[bytes] = ()) -> LogStore:
        """Open the SQLite Raft log in `raft/`."""
        from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore  # only managers have a log

        return SqliteLogStore(state.path("raft"), data_key, self.entropy, older_keys)

    def open_task_store(self, state: StateDir) -> TaskStore:
        """Open the SQLite task store in `agent/`."""
        return SqliteTaskStore(state.path("agent"))

    def open_log_files(self, state: StateDir) -> LogFiles:
        """Open `agent/logs/`. Every version erases `agent/` when its node leaves the cluster."""
        return DiskLogFiles(state.path("agent") / "logs")

    def open_task_files(self, file: NodeFile, state: StateDir) -> TaskFiles:
        """Open the storage for task files, on an in-memory file system if the host has one."""
        return DiskTaskFiles(
            list_task_file_roots(state.path("agent"), os.environ.get("XDG_RUNTIME_DIR", "")), file.node_id
        )

    async def is_machine_stopping(self) -> bool:
        return await is_machine_stopping()

    def extend_stop_timeout(self, seconds: float) -> None:
        extend_timeout(seconds)

    def check_executor(self, name: str) -> None:
        """Open the executor briefly, without a node, to check that its factory succeeds."""
        with tempfile.TemporaryDirectory() as directory:
            self._open_executors((name,), directory, NodeFile(NodeId(""), ClusterId("")), must_answer=True)

    def executors(self, file: NodeFile, state: StateDir) -> ExecutorRegistry:
        """Open the executors that the node is configured with."""
        self._env = strip_own_docker_host(self._env, [file.docker_socket])
        socket = str(state.path(CONTAINERS_SOCKET))
        if not file.serves_docker_api_to_containers or len(os.fsencode(socket)) > SOCKET_PATH_BYTES_MAX:
            socket = ""
        names = file.executors or (AUTO_EXECUTOR_NAME,)
        return self._open_executors(
            names,
            str(state.path("tasks")),
            file,
            must_answer=False,
            docker_socket=socket,
            prune_guard_file=str(_locate_prune_guard(state)),
        )

    def _open_executors(
        self,
        names: Sequence[str],
        directory: str,
        file: NodeFile,
        *,
        must_answer: bool,
        docker_socket: str = "",
        prune_guard_file: str = "",
    ) -> ExecutorRegistry:
        context = ExecutorContext(
            state_dir=directory,
            clock=self.clock,
            entropy=self.entropy,
            node_id=file.node_id,
            hostname=file.hostname,
            cluster_id=file.cluster_id,
            env=self._env,
            open_files=self._open_files,
            must_answer=must_answer,
            docker_socket=docker_socket,
            prune_guard_file=prune_guard_file,
        )
        try:
            return open_executors(context, names)
        except ExecutorUnavailable as error:
            raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None

    def make_image_mover(self, executor: SharesImages, state: StateDir) -> TransferService:
        """Create an image mover that runs in a separate process."""
        from swarm.transfer.client import TransferProcess  # only nodes with an engine have one

        return TransferProcess(executor.engine_socket, state.path("images"))

    def make_volume_access(self, executor: SharesImages, state: StateDir | None = None) -> VolumeAccess:
        """Return the interface to local volumes. Its operations run in the daemon's own threads, so they do not wake
        the transfer process.
        """
        from swarm.transfer.engine import LocalEngine  # only nodes with an engine need these
        from swarm.transfer.volumes.access import EngineVolumes

        return EngineVolumes(LocalEngine(executor.engine_socket, str(_locate_prune_guard(state)) if state else ""))

    def make_prune_guard(self, executor: SharesImages, state: StateDir) -> PruneGuard:
        """Return the protection against the engine's prune commands."""
        from swarm.transfer.engine import LocalEngine  # only nodes with an engine need these
        from swarm.transfer.volumes.prune_guard import EnginePruneGuard

        return EnginePruneGuard(LocalEngine(executor.engine_socket), _locate_prune_guard(state))

    def make_csi_plugins(self, state: StateDir) -> CsiPlugins:
        """Return the interface to the CSI plugins that have a socket in the state directory."""
        return HostCsiPlugins(state.root)

    def make_restic(self, state: StateDir) -> Restic:
        """Return the interface to the host's restic."""
        from swarm.ports.backups.system_restic import SystemRestic  # only nodes with backups need it

        return SystemRestic(state.path(RESTIC_CACHE))

    def make_ssh_account(self, state: StateDir) -> SshAccount:
        return SystemSshAccount(state.root)

    def make_tunnel_devices(self) -> TunnelDevices | None:
        """Return the WireGuard devices."""
        return WireGuard()

    async def open_data_plane(self, file: NodeFile) -> DataPlane | None:
        """Return a data plane that uses the host's packet tables, or a data plane that relays connections if the host
        does not support those tables.

        Return None for a cluster on loopback addresses, which has no other hosts to route to. Unless the operator has
        set the advertised address, the listen address is checked instead, because the host may not have had a network
        when its address was detected.
        """
        own = file.listen if file.advertise_found else file.advertise or file.listen
        # Earlier releases could store an empty address for a restored manager.
        hosts = [split_address(address)[0] for address in (own, *file.managers) if address]
        if all(map(is_loopback, hosts)):
            return None
        plane = HostDataPlane()
        await plane.check_support()
        return plane

    def has_proxy(self, file: NodeFile, state: StateDir) -> bool:
        """Return True if the directory with the proxy's configuration and certificates exists."""
        return find_proxy_directory(state.root, os.environ.get("XDG_RUNTIME_DIR", "")) is not None

    def make_proxy(self, file: NodeFile, state: StateDir) -> Proxy:
        """Return the interface to HAProxy."""
        from swarm.ports.ingress.haproxy import HAProxy  # only nodes with routes need it

        return HAProxy(state.root, os.environ.get("XDG_RUNTIME_DIR", ""), is_loopback_only=file.is_rehearsal)

    def make_name_server(
        self, file: NodeFile, state: StateDir, engine_socket: str, *, forwards: bool = True
    ) -> NameServer:
        """Create a DNS server that listens on the networks' gateway addresses."""
        settings = ResolverSettings(file.node_id, os.getpid(), engine_socket, forwards)
        return HandoverNameServer(state.root, settings, self.entropy)

    async def resolve_address(self, host: str) -> str:
        """Resolve `host` with the system resolver."""
        return await resolve_host(host)

    def hostname(self) -> str:
        """Return the local hostname."""
        return get_machine_hostname()

    async def get_full_hostname(self) -> str:
        """Return the canonical name that the system resolver gives for the local hostname."""
        return await get_fqdn()

    def make_host_network(self) -> HostNetwork | None:
        """Return the interface to the host's devices and routes, or None if this process may not change them."""
        links = NetworkDevices()
        return SystemHostNetwork(links) if links.has_capabilities() else None

    def has_address(self, address: str) -> bool:
        """Return True if this IP address is on one of the host's devices."""
        return has_address(address)

    def detect_advertise_host(self, former: str, others: Sequence[str], *, is_ipv6_only: bool = False) -> str:
        """Return the local address that other hosts are most likely able to reach."""
        return detect_outward_address(former, others, is_ipv6_only=is_ipv6_only)

    def get_interface_address(self, name: str) -> str:
        """Return the IPv4 address of a network interface."""
        return get_interface_address(name)

    def freeze_processes(self, processes: Collection[int], seconds: float) -> None:
        """Freeze this process, `processes` and their descendants for `seconds`."""
        get_watchdog().allow_pause(seconds)
        freeze_processes([os.getpid(), *walk_process_tree(processes)], seconds)

    async def measure_usage(self, state: StateDir) -> DaemonUsage:
        """Measure this process's resource usage in a thread, since a disk may hang."""
        return await threads.run_sync(measure_own_usage, state.root, abandon_on_cancel=True)

    def measure_cpu_time(self) -> CpuTime:
        return measure_cpu_time()

    async def load_usage(self, state: StateDir, slots: Sequence[int]) -> list[bytes]:
        return await threads.run_sync(state.load_usage, slots, abandon_on_cancel=True)

    async def save_usage(self, state: StateDir, slot: int, data: bytes) -> None:
        """Write the slot in a thread, and wait for it even if canceled.

        An abandoned write could recreate the directory after the node has left the cluster and erased it.
        """
        await threads.run_sync(state.save_usage, slot, data)

    async def measure_disks(self, state: StateDir, directories: Sequence[str]) -> Sequence[DiskSpace]:
        """Measure the file systems in a thread, since a disk may hang."""
        return await threads.run_sync(measure_disk_space, [str(state.root), *directories], abandon_on_cancel=True)

    async def measure_memory(self) -> MemorySpace | None:
        """Read the kernel's figures in a thread, since they are slow to collect on a host that is short of memory."""
        return await threads.run_sync(measure_memory, abandon_on_cancel=True)

    def make_internet(self) -> Internet:
        """Return the host's resolver and an HTTP client."""
        return SystemInternet()

    async def post_webhook(self, url: str, request: WebhookRequest) -> WebhookResponse:
        """Post to a webhook over HTTP or HTTPS."""
        return await post_webhook(self.make_internet(), url, request)

    async def probe_connection(self, address: str) -> str:
        """Probe host:port with a connection that is closed immediately."""
        return await probe_tcp_port(*split_address(address))

    async def probe_packet_sizes(self, addresses: Collection[str], sizes: Collection[int]) -> Mapping[str, int]:
        """Probe the packet sizes with ICMP echo requests."""
        return await probe_packet_sizes(addresses, sizes, self.entropy.integer(0, 0xFFFF))

    async def probe_gateways(self, network: int, nodes: Collection[NodeNumber]) -> frozenset[NodeNumber] | None:
        """Probe the gateways with ARP, which no firewall rule blocks."""
        return await probe_gateways(network, nodes)

    async def probe_service(self, process: int, resolver: str, name: str) -> str:
        """Probe the service with sockets in the container's own network namespace."""
        return await probe_service(process, resolver, name, self.entropy.integer(0, 0xFFFF))

    async def find_firewall_denials(self, ports: Sequence[InboundPort]) -> tuple[Denial, ...]:
        """Look the ports up in the rules of iptables and nftables."""
        from swarm.ports.network.firewall_report import find_firewall_denials  # An idle node need not load the parsers.

        return await find_firewall_denials(ports)

    async def check_machine(self, state: StateDir) -> MachineFacts:
        """Check the host in a dedicated thread, which a hung disk may block indefinitely."""
        return await threads.run_sync(collect_machine_facts, state.root, abandon_on_cancel=True, limiter=self._checkups)

    def pid(self) -> int:
        """Return the ID of this process."""
        return os.getpid()
