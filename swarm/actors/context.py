"""Defines the state that the actors of one node share: the node's identity, ports and links.

These classes hold data and lookup methods, but no logic. `NodeContext` lives as long as the daemon, and
`ManagerContext` as long as the manager scope.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import trio
from attrs import define, field

from swarm.actors.meters import Meters
from swarm.actors.pollers import PollingClientTracker
from swarm.actors.quarantine import QuarantineRegistry
from swarm.actors.running_backups import RunningOperations
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.classes import frozen
from swarm.model.features import VERSION, Reader
from swarm.model.gates import compute_version
from swarm.model.holds import Hold
from swarm.model.ids import ClusterId, NodeId, NodeNumber, RaftId
from swarm.model.specs import NEW_CLUSTER_SETTINGS, ClusterSettings, DiskSpace, MemorySpace
from swarm.model.states import Availability
from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.payload import WebhookRequest
from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.firewalls.facts import Denial, InboundPort
from swarm.plan.ingress.directory import IngressDirectory
from swarm.plan.usage import UsageTracker
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.ingress.proxy import Proxy
from swarm.ports.network.internet import Internet
from swarm.ports.network.net import Net
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.system.cpu_time import CpuTime
from swarm.ports.system.own_usage import DaemonUsage
from swarm.ports.wireguard import TunnelDevices

if TYPE_CHECKING:
    from swarm.actors.networks.messages import NameServer
    from swarm.executors.capabilities import SharesImages
    from swarm.executors.registry import ExecutorRegistry
    from swarm.model.store.view import StoreView
    from swarm.plan.journal import Journal
    from swarm.ports.backups.restic import Restic
    from swarm.ports.log_files import LogFiles
    from swarm.ports.network.host_network import HostNetwork
    from swarm.ports.ssh_account import SshAccount
    from swarm.ports.storage.raft_log.store import LogStore
    from swarm.ports.storage.task_files import TaskFiles
    from swarm.ports.storage.task_store import TaskStore
    from swarm.ports.volumes.csi_plugins import CsiPlugins
    from swarm.ports.volumes.storage import PruneGuard, VolumeAccess
    from swarm.runtime.local import LocalRef
    from swarm.runtime.ref import Ref
    from swarm.transfer.service import TransferService
    from swarm.wire.local import LocalListener
    from swarm.wire.routing.links import Links
    from swarm.wire.routing.router import Router

log = logging.getLogger(__name__)

DEFAULT_PORT = 4242
DEFAULT_LISTEN_ADDRESS = f"0.0.0.0:{DEFAULT_PORT}"


@frozen
class JoinTarget:
    """The address of a manager to join through, and the join token to present to it."""

    address: str
    token: str = field(repr=False)
    others: tuple[str, ...] = ()
    """The addresses of other managers to try if the first one does not respond."""


@frozen
class NodeConfig:
    """The options that the node is started with. A value of None keeps the stored value, or the default."""

    state_dir: Path
    listen: str | None = None
    advertise: str | None = None
    hostname: str | None = None
    labels: dict[str, str] | None = None
    executor: str | None = None
    generic: tuple[str, ...] | None = None
    refuses: tuple[str, ...] | None = None
    join: JoinTarget | None = None
    force_new_cluster: bool = False
    managers: tuple[str, ...] = ()
    """The addresses of managers to contact in addition to the stored ones."""
    new_cluster: ClusterSettings = NEW_CLUSTER_SETTINGS
    """The settings to use when creating a new cluster."""
    root_certificate: bytes = b""
    """The PEM root certificate for a new cluster, if the operator or external CAs hold the root key."""
    root_key: bytes = field(default=b"", repr=False)
    """The private key for `root_certificate`. Empty if external CAs hold the key."""
    signers: tuple[str, ...] = ()
    """The URLs of the external CAs that hold the root key."""
    availability: Availability = Availability.ACTIVE
    """The initial availability of a new node, which determines whether tasks are scheduled on it."""
    standby: bool = False
    """Whether to start without a cluster and wait until a Docker client requests one, instead of creating a cluster at
    startup.
    """
    docker_socket: str | None = None
    """The path of the Docker API socket. This field, `docker_group`, `docker_mounts` and `http` are documented in
    `NodeFile`.
    """
    docker_group: str | None = None
    docker_mounts: str | None = None
    http: str | None = None


class NodeNet(Net, Protocol):
    """A network whose credentials can be replaced while it is in use."""

    def set_credentials(self, credentials: Credentials | None) -> None:
        """Use `credentials` for new connections. Open connections are not affected."""
        ...


class NodePorts(Protocol):
    """The interface through which a node accesses all resources outside its own process. The simulator has its own
    implementation.
    """

    clock: Clock
    entropy: Entropy

    def open_state(self, path: Path) -> StateDir:
        """Open and lock the state directory. Raise `StateDirError` on failure."""
        ...

    def open_net(self) -> AbstractAsyncContextManager[NodeNet]:
        """Open the network, initially without credentials."""
        ...

    def open_local(self, path: str) -> AbstractAsyncContextManager[LocalListener]:
        """Listen on the local control socket for the duration of the context. Raise `DialError` on failure."""
        ...

    def open_docker_socket(
        self, path: str, group: str
    ) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen for Docker clients for the duration of the context, and let members of `group` connect too. Raise
        `DialError` on failure.
        """
        ...

    def open_containers_socket(
        self, path: str
    ) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen for Docker clients inside containers for the duration of the context.

        The socket's directory is created, and the group that has access to the engine gets access to the socket.
        """
        ...

    def open_http(self, address: str) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen for HTTP connections on host:port for the duration of the context. Raise `DialError` on failure."""
        ...

    async def dial_engine(self) -> trio.abc.HalfCloseableStream | None:
        """Connect to this host's container engine. Return None if no engine responds."""
        ...

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None:
        """Connect to an engine plugin, given its socket path within the engine's directory. Return None if it does not
        respond.
        """
        ...

    def open_log_store(self, state: StateDir, data_key: bytes, older_keys: Sequence[bytes] = ()) -> LogStore:
        """Open a manager's durable Raft log. During a data key rotation, parts of the log are still encrypted with
        `older_keys`.
        """
        ...

    def open_task_store(self, state: StateDir) -> TaskStore:
        """Open the store in which the agent persists its tasks."""
        ...

    def open_log_files(self, state: StateDir) -> LogFiles:
        """Open the directory in which the agent keeps the output of removed tasks."""
        ...

    def open_task_files(self, file: NodeFile, state: StateDir) -> TaskFiles:
        """Open the storage for the secrets and configs of this node's tasks."""
        ...

    async def is_machine_stopping(self) -> bool:
        """Return True if the machine is being rebooted or powered off."""
        ...

    def extend_stop_timeout(self, seconds: float) -> None:
        """Ask the service manager not to kill the daemon within the next `seconds`."""
        ...

    def check_executor(self, name: str) -> None:
        """Check that the executor's runtime responds on this host. If it does not, raise `SwarmError` with the cause
        and a remedy.
        """
        ...

    def executors(self, file: NodeFile, state: StateDir) -> ExecutorRegistry:
        """Open the executors that the node is configured with. Raise `SwarmError` if one of them is unavailable."""
        ...

    def make_image_mover(self, executor: SharesImages, state: StateDir) -> TransferService:
        """Create the object that transfers images between the executor's engine and other nodes."""
        ...

    def make_volume_access(self, executor: SharesImages, state: StateDir | None = None) -> VolumeAccess | None:
        """Return the interface to the local volumes of the executor's engine, or None if the engine has no local volumes."""
        ...

    def make_prune_guard(self, executor: SharesImages, state: StateDir) -> PruneGuard | None:
        """Return the protection against the engine's prune commands, or None if the engine has no such commands."""
        ...

    def make_csi_plugins(self, state: StateDir) -> CsiPlugins | None:
        """Return the interface to the host's CSI plugins, or None if the host has no CSI plugins."""
        ...

    def make_restic(self, state: StateDir) -> Restic:
        """Return the interface to restic. Nothing is started, and restic need not be installed."""
        ...

    def make_ssh_account(self, state: StateDir) -> SshAccount:
        """Return the interface to the host's SSH account without a shell. The account is not created."""
        ...

    def make_tunnel_devices(self) -> TunnelDevices | None:
        """Return the devices for encrypted tunnels to other nodes, or None if the host has none."""
        ...

    async def open_data_plane(self, file: NodeFile) -> DataPlane | None:
        """Return the data plane for the routing mesh, or None if this host cannot serve its published ports."""
        ...

    def has_proxy(self, file: NodeFile, state: StateDir) -> bool:
        """Return True if an earlier daemon of this node has left an HTTP proxy running, or has left the proxy's files
        behind.
        """
        ...

    def make_proxy(self, file: NodeFile, state: StateDir) -> Proxy:
        """Return the interface to this node's HTTP proxy. The proxy is not started."""
        ...

    def make_name_server(
        self, file: NodeFile, state: StateDir, engine_socket: str, *, forwards: bool = True
    ) -> NameServer:
        """Create the DNS server for containers. Without `forwards`, it asks no other server."""
        ...

    async def resolve_address(self, host: str) -> str:
        """Return the IP address of `host`, or an empty string while it is unknown."""
        ...

    def hostname(self) -> str:
        """Return the local hostname."""
        ...

    async def get_full_hostname(self) -> str:
        """Return the local hostname, including the domain if the resolver knows one."""
        ...

    def make_host_network(self) -> HostNetwork | None:
        """Return the interface to the host's own devices and routes, or None if this node cannot join networks."""
        ...

    def has_address(self, address: str) -> bool:
        """Return True if this IP address is on one of the host's devices."""
        ...

    def detect_advertise_host(self, former: str, others: Sequence[str], *, is_ipv6_only: bool = False) -> str:
        """Return the local address that the hosts in `others` (each given as host:port) are most likely able to reach.
        `former` is the address that was detected last time.
        """
        ...

    def get_interface_address(self, name: str) -> str:
        """Return the IPv4 address of a local network interface, or an empty string if it has none."""
        ...

    def freeze_processes(self, processes: Collection[int], seconds: float) -> None:
        """Freeze this process, along with `processes` and all their descendants, after a short delay. They resume after
        `seconds`, whatever happens in the meantime.
        """
        ...

    async def measure_usage(self, state: StateDir) -> DaemonUsage:
        """Measure the resource usage of this process."""
        ...

    def measure_cpu_time(self) -> CpuTime:
        """Measure the CPU time of the whole machine."""
        ...

    async def load_usage(self, state: StateDir, slots: Sequence[int]) -> list[bytes]:
        """Call `StateDir.load_usage` without blocking other tasks."""
        ...

    async def save_usage(self, state: StateDir, slot: int, data: bytes) -> None:
        """Call `StateDir.save_usage` without blocking other tasks."""
        ...

    async def measure_disks(self, state: StateDir, directories: Sequence[str]) -> Sequence[DiskSpace]:
        """Measure the file systems that hold the state directory and `directories`. A hung disk blocks this call."""
        ...

    async def measure_memory(self) -> MemorySpace | None:
        """Measure the memory that the node may use. Return None if the host does not report it."""
        ...

    async def post_webhook(self, url: str, request: WebhookRequest) -> WebhookResponse:
        """Send a POST request to a server outside the cluster. Return within a bounded time, and never raise."""
        ...

    def make_internet(self) -> Internet:
        """Return the interface for reaching certificate authorities and the public addresses of routed hosts."""
        ...

    async def probe_connection(self, address: str) -> str:
        """Try to connect to host:port. Return the reason for the failure, or an empty string on success."""
        ...

    async def probe_packet_sizes(self, addresses: Collection[str], sizes: Collection[int]) -> Mapping[str, int]:
        """Probe each address over the network devices that connect nodes. Return a mapping from each address to the
        size of the largest packet that got a reply, or to 0 if no packet did.

        The result is empty if this process lacks permission to send the probes.
        """
        ...

    async def probe_gateways(self, network: int, nodes: Collection[NodeNumber]) -> frozenset[NodeNumber] | None:
        """Return the `nodes` whose gateway responds on the network with the given number, or None if this process
        cannot probe them.
        """
        ...

    async def probe_service(self, process: int, resolver: str, name: str) -> str:
        """Resolve and contact the service `name` from the network namespace of `process`. Return the reason for the
        failure, or an empty string on success.
        """
        ...

    async def find_firewall_denials(self, ports: Sequence[InboundPort]) -> tuple[Denial, ...]:
        """Return those of the ports that the host's own firewalls close. May raise `LinkError`."""
        ...

    async def check_machine(self, state: StateDir) -> MachineFacts:
        """Measure the host's disk and the usage of its kernel tables. If the disk hangs, this call blocks until the
        disk responds.
        """
        ...

    def pid(self) -> int:
        """Return the ID of this process."""
        ...


@define
class NodeContext:
    """The state that all actors of one node share."""

    config: NodeConfig
    ports: NodePorts
    state: StateDir
    file: NodeFile
    credentials: Credentials
    net: NodeNet
    router: Router
    links: Links
    meters: Meters = field(factory=Meters)
    pollers: PollingClientTracker = field(factory=PollingClientTracker)
    version: int = VERSION
    """The protocol version that this node reports. It writes nothing to its disk that this version cannot read."""
    hold: Hold = field(factory=Hold)
    """The hold that the node found when it started, or has adopted since. It lowers `version`."""
    backup_operations: RunningOperations = field(factory=RunningOperations)

    def __attrs_post_init__(self) -> None:
        self.version = self.hold.limit(self.version)
        self.router.audit.connect(self.node_id, self.clock.now, self._find_audit_actor)

    def _find_audit_actor(self) -> Ref | None:
        """Return a reference to the leader's `audit` actor. A worker routes through any connected manager."""
        if self.router.can_find_leader:
            return self.router.local("audit")
        managers = (link for link in reversed(self.links.all) if link.is_open and link.peer.role is PeerRole.MANAGER)
        return next((link.ref("audit") for link in managers), None)

    @property
    def clock(self) -> Clock:
        return self.ports.clock

    @property
    def entropy(self) -> Entropy:
        return self.ports.entropy

    @property
    def node_id(self) -> NodeId:
        return self.file.node_id

    @property
    def cluster_id(self) -> ClusterId:
        return self.file.cluster_id

    @property
    def is_held(self) -> bool:
        """Whether a hold keeps this node from reporting the version of its program."""
        return self.hold.limit() < VERSION

    def save_hold(self, version: int) -> None:
        """Hold this node at a protocol version, now and after every restart. Raises `StateDirError`."""
        self.state.save_hold(version)
        self.hold = Hold(version)
        self.version = self.hold.limit(self.version)

    def save(self, file: NodeFile) -> None:
        """Persist the node file if it has changed. The write is durable when this method returns."""
        if file != self.file:
            allowed = max(self.version, compute_version(self.file, Reader.STORE))  # the file may predate a hold
            assert compute_version(file, Reader.STORE) <= allowed, "check `version` before setting a gated field"
            self.state.save_node(file)
            self.file = file

    def save_best_effort(self, file: NodeFile) -> None:
        """Persist the node file like `save`. If the disk is full, keep the change in memory instead of failing.

        Use this for data that the managers send again at every startup.
        """
        try:
            self.save(file)
        except StateDirError as error:
            log.warning("%s", error.text)
            self.file = file

    def find_actor(self, node_id: NodeId, name: str) -> Ref | None:
        """Return a reference to the named actor on a node, or None if there is no link to that node. Local actors need
        no link.
        """
        if node_id == self.node_id:
            return self.router.find_local_actor(name)
        for link in self.links.all:
            if link.is_open and link.peer.node_id == node_id and link.peer.role is not PeerRole.ANONYMOUS:
                return link.ref(name)
        return None

    def list_manager_actors(self, name: str) -> list[Ref]:
        """Return references to the named actor on all other connected managers."""
        managers = {
            link.peer.node_id: link
            for link in self.links.all
            if link.is_open and link.peer.role is PeerRole.MANAGER and link.peer.node_id != self.node_id
        }
        return [link.ref(name) for link in managers.values()]


@frozen
class ManagerContext:
    """The state that all actors of one manager share."""

    node: NodeContext
    raft_id: RaftId
    store: LocalRef
    raft: Ref
    membership: Ref
    view: Callable[[], StoreView]
    """A function that returns this manager's view of the cluster state, which may be stale."""
    journal: Callable[[], Journal]
    """A function that returns the most recent events known to this manager."""
    began: float
    """The time at which this node became a manager or its daemon started, in seconds on the monotonic clock."""
    aside: QuarantineRegistry = field(factory=QuarantineRegistry)
    """The registry of objects that were quarantined because a planner failed on them. It is used while this manager is
    the leader.
    """
    usages: UsageTracker = field(factory=UsageTracker)
    """The resource usage of tasks, collected while this manager is the leader."""
    ingress: IngressDirectory = field(factory=IngressDirectory)
    """The routed hosts to send to the ingress nodes, and the changes that each node has confirmed. They are tracked
    only while this manager is the leader.
    """
    quota_lock: trio.Lock = field(factory=trio.Lock)
    """The lock that serializes the writes of users who have a quota. See `QuotaApiActor`."""

    @property
    def clock(self) -> Clock:
        return self.node.clock

    @property
    def entropy(self) -> Entropy:
        return self.node.entropy

    @property
    def meters(self) -> Meters:
        return self.node.meters

    @property
    def router(self) -> Router:
        return self.node.router

    @property
    def node_id(self) -> NodeId:
        return self.node.node_id

    @property
    def cluster_id(self) -> ClusterId:
        return self.node.cluster_id

    def get_advertise_address(self) -> str:
        """Return the host:port at which other nodes reach this manager."""
        return self.node.file.advertise
