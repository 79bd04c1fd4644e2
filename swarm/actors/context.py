"""What the actors of one node share: its identity, its ports and its links.

This is data with look-ups, without behaviour. `NodeContext` lives as long as the daemon, `ManagerContext` as long as
the manager scope.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import trio
from attrs import define, field, frozen

from swarm.actors.meters import Meters
from swarm.actors.pollers import Pollers
from swarm.actors.set_aside import SetAside
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.ids import ClusterId, NodeId, NodeNumber, RaftId
from swarm.model.specs import NEW_CLUSTER, ClusterSettings
from swarm.model.states import Availability
from swarm.model.store.view import StoreView
from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.journal import Journal
from swarm.plan.usage import Usages
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import Net
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.raft_log.store import LogStore
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.system.own_usage import Usage
from swarm.ports.wireguard import TunnelDevices

if TYPE_CHECKING:
    from swarm.actors.networks.messages import NameServer
    from swarm.executors.capabilities import SharesImages
    from swarm.executors.registry import Executors
    from swarm.ports.storage.task_files import TaskFiles
    from swarm.ports.storage.task_store import TaskStore
    from swarm.ports.volumes.csi_plugins import VolumeDrivers
    from swarm.ports.volumes.storage import VolumeAccess
    from swarm.runtime.local import LocalRef
    from swarm.runtime.ref import Ref
    from swarm.transfer.service import TransferService
    from swarm.wire.local import LocalListener
    from swarm.wire.routing.links import Links
    from swarm.wire.routing.router import Router

log = logging.getLogger(__name__)

DEFAULT_PORT = 4242
DEFAULT_LISTEN = f"0.0.0.0:{DEFAULT_PORT}"


@frozen
class JoinTarget:
    """A manager to join through, and the token that lets this machine in."""

    address: str
    token: str = field(repr=False)
    others: tuple[str, ...] = ()
    """Addresses of more managers, in case that the first does not answer."""


@frozen
class NodeConfig:
    """Options of this start. None keeps the stored value, or the default."""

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
    """Addresses of managers to ask, besides the stored ones."""
    new_cluster: ClusterSettings = NEW_CLUSTER
    """For a new cluster: its settings."""
    root_certificate: bytes = b""
    """For a new cluster: PEM of its root, if the operator or external CAs have the key."""
    root_key: bytes = field(default=b"", repr=False)
    """The key of that root, unless external CAs have it."""
    signers: tuple[str, ...] = ()
    """The URLs of these."""
    availability: Availability = Availability.ACTIVE
    """For a new node: whether it gets tasks."""
    standby: bool = False
    """Create no cluster: wait until Docker's client asks for one."""
    docker_socket: str | None = None
    """See `NodeFile`."""
    docker_group: str | None = None
    docker_mounts: str | None = None
    http: str | None = None


class NodeNet(Net, Protocol):
    """A network whose credentials can be replaced while it is in use."""

    def set_credentials(self, credentials: Credentials | None) -> None:
        """Use these for new connections. Open connections are not affected."""
        ...


class NodePorts(Protocol):
    """Everything outside the process that a node uses. The simulator has its own implementation."""

    clock: Clock
    entropy: Entropy

    def open_state(self, path: Path) -> StateDir:
        """Open and lock the state directory. `StateDirError` says why that is not possible."""
        ...

    def open_net(self) -> AbstractAsyncContextManager[NodeNet]:
        """Open the network, at first without credentials."""
        ...

    def open_local(self, path: str) -> AbstractAsyncContextManager[LocalListener]:
        """Listen for operators of this machine while the context lasts. `DialError` says why that is not possible."""
        ...

    def open_docker_socket(
        self, path: str, group: str
    ) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen for Docker's clients while the context lasts, for members of `group` too. `DialError` says why that is
        not possible."""
        ...

    def open_containers_socket(
        self, path: str
    ) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """The same for containers. Its directory is created, and the group that may use the engine may use this."""
        ...

    def open_http(self, address: str) -> AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]:
        """Listen at host:port for HTTP while the context lasts. `DialError` says why that is not possible."""
        ...

    async def dial_engine(self) -> trio.abc.HalfCloseableStream | None:
        """A connection to this machine's container engine; None when none answers."""
        ...

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None:
        """A connection to a plugin of that engine, by its socket's path in the engine's directory; None when none answers."""
        ...

    def log_store(self, state: StateDir, data_key: bytes, older_keys: Sequence[bytes] = ()) -> LogStore:
        """The durable log of a manager. `older_keys` seal parts of it while the data key is being replaced."""
        ...

    def task_store(self, state: StateDir) -> TaskStore:
        """The agent's record of its tasks."""
        ...

    def task_files(self, file: NodeFile, state: StateDir) -> TaskFiles:
        """The place where the secrets and configs of this node's tasks are kept."""
        ...

    def check_executor(self, name: str) -> None:
        """Check that this runtime answers on this machine. `SwarmError` says why it does not, and what to do."""
        ...

    def executors(self, file: NodeFile, state: StateDir) -> Executors:
        """The runtimes that the node was configured with. `SwarmError` when one of them is not available."""
        ...

    def image_mover(self, executor: SharesImages, state: StateDir) -> TransferService:
        """What moves images between this executor's engine and other nodes."""
        ...

    def volume_access(self, executor: SharesImages) -> VolumeAccess | None:
        """Return access to the local volumes of this executor's engine; None if it has none."""
        ...

    def volume_drivers(self, state: StateDir) -> VolumeDrivers | None:
        """The drivers of volumes; None for a machine that has none."""
        ...

    def tunnel_devices(self) -> TunnelDevices | None:
        """The encrypted tunnels to other nodes; None for a machine that has none."""
        ...

    async def data_plane(self, file: NodeFile) -> DataPlane | None:
        """Published ports that are open on every node; None for a machine that cannot serve them."""
        ...

    def name_server(self) -> NameServer:
        """The DNS server for containers."""
        ...

    async def address_of(self, host: str) -> str:
        """The IP address of another machine; empty while it is unknown."""
        ...

    def hostname(self) -> str:
        """This machine's host name."""
        ...

    async def full_hostname(self) -> str:
        """This machine's host name with its domain, as far as its resolver knows one."""
        ...

    def outward_host(self, former: str, others: Sequence[str]) -> str:
        """The address at which other machines (`others`, as host:port) most likely reach this one. `former` is the last
        answer."""
        ...

    def interface_address(self, name: str) -> str:
        """The IPv4 address of one of this machine's network interfaces; empty when it has none."""
        ...

    def stand_still(self, processes: Collection[int], seconds: float) -> None:
        """Have this process, and those processes with all that they started, stand still in a moment. They go on after
        `seconds`, whatever happens in between."""
        ...

    async def usage(self, state: StateDir) -> Usage:
        """What this process uses of its machine."""
        ...

    async def why_no_connection(self, address: str) -> str:
        """Why nothing accepts connections at host:port; empty when something does."""
        ...

    async def largest_answered(self, addresses: Collection[str], sizes: Collection[int]) -> Mapping[str, int]:
        """The size of the largest packet that each address in the devices between nodes answers; 0: none. Empty when
        this process may not try."""
        ...

    async def answering_gateways(self, network: int, nodes: Collection[NodeNumber]) -> frozenset[NodeNumber] | None:
        """Those of the nodes that answer on the network with this number. None when this process cannot ask."""
        ...

    async def why_not_found(self, process: int, resolver: str, name: str) -> str:
        """Why a program in the network of this process does not find the service `name`, or gets no answer from its
        address; empty when it does."""
        ...

    async def check_machine(self, state: StateDir) -> MachineFacts:
        """Measure the machine's disk and how full the kernel's tables are. Waits as long as the disk does."""
        ...

    def pid(self) -> int:
        """This process's ID."""
        ...


@define
class NodeContext:
    """One node of the cluster, as its actors see it."""

    config: NodeConfig
    ports: NodePorts
    state: StateDir
    file: NodeFile
    credentials: Credentials
    net: NodeNet
    router: Router
    links: Links
    meters: Meters = field(factory=Meters)
    pollers: Pollers = field(factory=Pollers)

    def __attrs_post_init__(self) -> None:
        self.router.audit.connect(self.node_id, self.clock.now, self._find_audit_actor)

    def _find_audit_actor(self) -> Ref | None:
        """Return a reference to the leader's `audit` actor. A worker routes through any connected manager."""
        if self.router.finds_leaders:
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

    def save(self, file: NodeFile) -> None:
        """Store the changed file. It is durable when this returns."""
        if file != self.file:
            self.state.save_node(file)
            self.file = file

    def learn(self, file: NodeFile) -> None:
        """Like `save`, for data that the managers send again at every start. If the disk is full, the change is kept in
        memory only."""
        try:
            self.save(file)
        except StateDirError as error:
            log.warning("%s", error.text)
            self.file = file

    def agent_of(self, node_id: NodeId) -> Ref | None:
        """The agent of a node that has a link to this one."""
        return self.actor_of(node_id, "agent")

    def actor_of(self, node_id: NodeId, name: str) -> Ref | None:
        """An actor of a node that has a link to this one. This node's own is reached without a link."""
        if node_id == self.node_id:
            return self.router.own(name)
        for link in self.links.all:
            if link.is_open and link.peer.node_id == node_id and link.peer.role is not PeerRole.ANONYMOUS:
                return link.ref(name)
        return None


@frozen
class ManagerContext:
    """What the actors of one manager share."""

    node: NodeContext
    raft_id: RaftId
    store: LocalRef
    raft: Ref
    membership: Ref
    view: Callable[[], StoreView]
    """The state as this manager knows it, which may be out of date."""
    journal: Callable[[], Journal]
    """The latest events, as this manager knows them."""
    began: float
    """When this node became a manager or its daemon started, in seconds of the monotonic clock."""
    aside: SetAside = field(factory=SetAside)
    """The objects that the planners failed on while this manager leads."""
    usages: Usages = field(factory=Usages)
    """What tasks use, while this manager leads."""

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

    def agent_of(self, node_id: NodeId) -> Ref | None:
        """The agent of a node that has a link to this one."""
        return self.node.agent_of(node_id)

    def log_relays(self) -> list[Ref]:
        """The log relays of all other connected managers."""
        return self.managers("log_relay")

    def managers(self, actor: str) -> list[Ref]:
        """An actor of all other connected managers. A node is linked to any one manager, which need not be the leader."""
        managers = {
            link.peer.node_id: link
            for link in self.node.links.all
            if link.is_open and link.peer.role is PeerRole.MANAGER and link.peer.node_id != self.node_id
        }
        return [link.ref(actor) for link in managers.values()]

    def advertised(self) -> str:
        """host:port at which other nodes reach this manager."""
        return self.node.file.advertise
