"""The ports of the real machine, as a node uses them."""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import cast

import trio

from swarm.actors.context import NodeNet
from swarm.actors.networks.messages import NameServer
from swarm.actors.networks.resolver import Resolver
from swarm.executors.base import ExecutorContext, ExecutorUnavailable
from swarm.executors.capabilities import SharesImages
from swarm.executors.registry import AUTO, Executors, open_executors
from swarm.model.ids import ClusterId, NodeId, NodeNumber
from swarm.plan.doctor.facts import MachineFacts
from swarm.ports import threads
from swarm.ports.clock import Clock, SystemClock
from swarm.ports.entropy import Entropy, SystemEntropy
from swarm.ports.network.arp import answering_gateways
from swarm.ports.network.dns_net import SystemDnsNet
from swarm.ports.network.engine_net import behind, dial_engine, dial_plugin, engine_group
from swarm.ports.network.host_names import address_of_host, full_hostname
from swarm.ports.network.machine_net import interface_address, is_loopback, machine_hostname, outward_host
from swarm.ports.network.net import DialError
from swarm.ports.network.pings import largest_answered, why_no_connection
from swarm.ports.network.tcp_listener import listen_tcp
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.published_ports.machine_plane import MachinePlane
from swarm.ports.storage.disk import give_to, make_directory, set_mode
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.paths import CONTAINERS_SOCKET
from swarm.ports.storage.raft_log.store import LogStore
from swarm.ports.storage.state_dir import StateDir, open_state_dir
from swarm.ports.storage.task_files import DiskTaskFiles, TaskFiles, task_file_roots
from swarm.ports.storage.task_store import SqliteTaskStore, TaskStore
from swarm.ports.system.checkup import check_machine
from swarm.ports.system.freeze import family, stand_still
from swarm.ports.system.netns_probe import why_not_found
from swarm.ports.system.own_usage import Usage, usage_of
from swarm.ports.volumes.csi_plugins import MachineDrivers, VolumeDrivers
from swarm.ports.volumes.storage import VolumeAccess
from swarm.ports.wireguard import TunnelDevices, WireGuard
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.transfer.service import TransferService
from swarm.wire.addresses import split_address
from swarm.wire.local import PATH_BYTES_MAX, LocalListener, listen_local, open_socket
from swarm.wire.websocket.net import open_net

OPEN_TO_CLIENTS = 0o755
"""The socket's own mode decides who may use it."""
OPEN_TO_GROUP = 0o710
"""Passing through, without a look at what is there."""
OPEN_TO_CONTAINERS = 0o755
"""The state directory above keeps other users of the machine out."""


class SystemPorts:
    """The ports of the real machine."""

    def __init__(self, open_files: int = 0, env: dict[str, str] | None = None) -> None:
        """`open_files`: see `ExecutorContext`. `env` is this process's environment unless it is given."""
        self._open_files = open_files
        self._env = dict(os.environ) if env is None else env
        self._state_root: Path | None = None
        self._checkups = trio.CapacityLimiter(1)
        self.clock: Clock = SystemClock()
        self.entropy: Entropy = SystemEntropy()

    def open_state(self, path: Path) -> StateDir:
        """Open and lock the state directory."""
        state = open_state_dir(path)
        self._state_root = state.root
        return state

    def open_net(self) -> AbstractAsyncContextManager[NodeNet]:
        """The network: websockets over TLS."""
        return cast("AbstractAsyncContextManager[NodeNet]", open_net())

    def open_local(self, path: str) -> AbstractAsyncContextManager[LocalListener]:
        """The unix socket."""
        return open_socket(path)

    @asynccontextmanager
    async def open_docker_socket(
        self, path: str, group: str
    ) -> AsyncIterator[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """The unix socket for Docker's clients. Its directory is made if it is missing: /run is empty after a boot.

        A group that may use a socket in the state directory may pass through there.
        """
        directory = Path(path).parent
        try:
            make_directory(str(directory), OPEN_TO_CLIENTS)
        except OSError as error:
            raise DialError(f"cannot make the directory of the local socket {path}: {error.strerror}") from error
        async with listen_local(path, group, "--docker-socket") as listener:
            if group and directory == self._state_root:
                give_to(str(directory), -1, os.stat(path).st_gid)
                set_mode(str(directory), OPEN_TO_GROUP)
            yield listener

    @asynccontextmanager
    async def open_containers_socket(self, path: str) -> AsyncIterator[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """The unix socket that containers find in its directory."""
        make_directory(str(Path(path).parent), OPEN_TO_CONTAINERS)
        async with listen_local(path, engine_group(self._env)) as listener:
            yield listener

    def open_http(self, address: str) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """A TCP port."""
        return listen_tcp(*split_address(address))

    async def dial_engine(self) -> trio.abc.HalfCloseableStream | None:
        """The engine that this process's environment names."""
        return await dial_engine(self._env)

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None:
        """A plugin of the machine's engine."""
        return await dial_plugin(socket)

    def log_store(self, state: StateDir, data_key: bytes, older_keys: Sequence[bytes] = ()) -> LogStore:
        """A log in SQLite, in `raft/`."""
        from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore  # only managers have a log

        return SqliteLogStore(state.path("raft"), data_key, self.entropy, older_keys)

    def task_store(self, state: StateDir) -> TaskStore:
        """A task store in SQLite, in `agent/`."""
        return SqliteTaskStore(state.path("agent"))

    def task_files(self, file: NodeFile, state: StateDir) -> TaskFiles:
        """Task files in memory, if this machine has a file system for that."""
        return DiskTaskFiles(task_file_roots(state.path("agent"), os.environ.get("XDG_RUNTIME_DIR", "")), file.node_id)

    def check_executor(self, name: str) -> None:
        """Open the executor briefly, for no node, to find out whether its factory succeeds."""
        with tempfile.TemporaryDirectory() as directory:
            self._open_executors((name,), directory, NodeFile(NodeId(""), ClusterId("")), must_answer=True)

    def executors(self, file: NodeFile, state: StateDir) -> Executors:
        """The executors that the node was configured with."""
        self._env = behind(self._env, [file.docker_socket])
        socket = str(state.path(CONTAINERS_SOCKET))
        if not file.serves_containers or len(os.fsencode(socket)) > PATH_BYTES_MAX:
            socket = ""
        names = file.executors or (AUTO,)
        return self._open_executors(names, str(state.path("tasks")), file, must_answer=False, docker_socket=socket)

    def _open_executors(
        self, names: Sequence[str], directory: str, file: NodeFile, *, must_answer: bool, docker_socket: str = ""
    ) -> Executors:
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
        )
        try:
            return open_executors(context, names)
        except ExecutorUnavailable as error:
            raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None

    def image_mover(self, executor: SharesImages, state: StateDir) -> TransferService:
        """A process of its own."""
        from swarm.transfer.client import TransferProcess  # only nodes with an engine have one

        return TransferProcess(executor.engine_socket, state.path("images"))

    def volume_access(self, executor: SharesImages) -> VolumeAccess:
        """Return access through threads of the daemon, which does not wake the transfer process."""
        from swarm.transfer.engine import LocalEngine  # only nodes with an engine need these
        from swarm.transfer.volumes.access import EngineVolumes

        return EngineVolumes(LocalEngine(executor.engine_socket))

    def volume_drivers(self, state: StateDir) -> VolumeDrivers:
        """Those with a socket in the state directory."""
        return MachineDrivers(state.root)

    def tunnel_devices(self) -> TunnelDevices | None:
        """WireGuard's devices."""
        return WireGuard()

    async def data_plane(self, file: NodeFile) -> DataPlane | None:
        """This machine's packet tables, or the relay if it does not take them.

        A cluster on loopback has no other machines to lead to, so it leaves them alone. A new cluster's first manager
        has yet to find the address that it advertises.
        """
        hosts = [split_address(address)[0] for address in (file.advertise or file.listen, *file.managers)]
        if all(map(is_loopback, hosts)):
            return None
        plane = MachinePlane()
        await plane.try_out()
        return plane

    def name_server(self) -> NameServer:
        """A DNS server at the gateways of the networks."""
        return Resolver(SystemDnsNet(), self.entropy)

    async def address_of(self, host: str) -> str:
        """The address that the machine's resolver returns."""
        return await address_of_host(host)

    def hostname(self) -> str:
        """This machine's host name."""
        return machine_hostname()

    async def full_hostname(self) -> str:
        """The canonical name that the machine's resolver returns for its own."""
        return await full_hostname()

    def outward_host(self, former: str, others: Sequence[str]) -> str:
        """The address at which other machines most likely reach this one."""
        return outward_host(former, others)

    def interface_address(self, name: str) -> str:
        """The IPv4 address of an interface."""
        return interface_address(name)

    def stand_still(self, processes: Collection[int], seconds: float) -> None:
        """See `NodePorts`."""
        stand_still([os.getpid(), *family(processes)], seconds)

    async def usage(self, state: StateDir) -> Usage:
        """In a thread, since a disk may hang."""
        return await threads.run_sync(usage_of, state.root, abandon_on_cancel=True)

    async def why_no_connection(self, address: str) -> str:
        """With a connection that is closed at once."""
        return await why_no_connection(*split_address(address))

    async def largest_answered(self, addresses: Collection[str], sizes: Collection[int]) -> Mapping[str, int]:
        """With ICMP echo requests."""
        return await largest_answered(addresses, sizes, self.entropy.integer(0, 0xFFFF))

    async def answering_gateways(self, network: int, nodes: Collection[NodeNumber]) -> frozenset[NodeNumber] | None:
        """With ARP, which no firewall rule keeps back."""
        return await answering_gateways(network, nodes)

    async def why_not_found(self, process: int, resolver: str, name: str) -> str:
        """With sockets of the container's own network."""
        return await why_not_found(process, resolver, name, self.entropy.integer(0, 0xFFFF))

    async def check_machine(self, state: StateDir) -> MachineFacts:
        """In a thread of its own, which a hanging disk may keep."""
        return await threads.run_sync(check_machine, state.root, abandon_on_cancel=True, limiter=self._checkups)

    def pid(self) -> int:
        """This process's ID."""
        return os.getpid()
