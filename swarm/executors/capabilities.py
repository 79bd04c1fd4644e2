"""Defines the optional capabilities that an executor may implement in addition to the contract in `base.py`. They cover
networks, images, and stray tasks that belong to other nodes.

The node detects each capability with `isinstance`. If an executor does not implement a capability, only that feature is
unavailable.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from attrs import field

from swarm.classes import frozen
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.ids import ClusterId, NodeId, TaskId
from swarm.model.specs import NodeDescription
from swarm.model.volumes.server_state import ServerObservation

if TYPE_CHECKING:
    from swarm.plan.images.pulled import PullRecord
    from swarm.plan.networks.lost_peers import TcpConnection
    from swarm.plan.networks.own_names import ClientTask


@frozen
class StrayTask:
    """A task that runs on this host but belongs to another node."""

    task_id: TaskId
    node_id: NodeId
    name: str
    cluster_id: ClusterId = ClusterId("")
    """The ID of the task's cluster, or an empty string if it is unknown."""
    is_forsaken: bool = False
    """True if the owning node's state directory is no longer on this host, so that node cannot return and resume the task."""


@frozen
class DnsClient:
    """A container that sends DNS queries to a network's gateway."""

    networks: frozenset[int]
    """The numbers of the cluster networks that the container is attached to."""
    servers: tuple[str, ...] = ()
    """The name servers configured for the container. Empty if the container uses the host's name servers."""
    domains: tuple[str, ...] = ()
    """The DNS search domains configured for the container. Empty if the container uses the host's search domains. A
    value of `.` means that it has no search domains.
    """
    stack: str = ""
    """The name of the stack that the container belongs to."""
    task: ClientTask | None = field(default=None, eq=False)
    """The container's task, or None for a standalone container or a one-off task, which no service's name leads to."""


@runtime_checkable
class IdentifiesDnsClients(Protocol):
    """A `Networking` executor that can identify the container that sent a DNS query. Without this capability, name
    resolution is less reliable.
    """

    async def asker(self, number: int, address: str) -> DnsClient | None:
        """Return the container that has this address on network `number`, or None if it is not known yet. This method
        is called frequently.
        """
        ...


@runtime_checkable
class LoadBalancing(Protocol):
    """A `Networking` executor that can give services a virtual IP address. Without this capability, a service name
    resolves to the addresses of its tasks.
    """

    async def balance(self, place: NodeNetwork, services: Mapping[str, Collection[str]]) -> None:
        """Balance new connections from this host's containers to each virtual IP in `services` across the tasks behind it.

        Each call replaces the previous configuration. A connection to a virtual IP that has no tasks waits for the next
        task, and a connection to any other address in `place.virtual_range` is refused. The node is already connected
        to the network when this is called. Raises `ExecutorError` if load balancing cannot be set up.
        """
        ...


class ContainerConnections(Protocol):
    """The TCP connections of this host's containers. All methods but `is_peer_silent` may raise `ExecutorError`."""

    async def list_open(self, place: NodeNetwork) -> Sequence[TcpConnection]:
        """Return the incoming and outgoing connections of the network's containers, unless the peer has closed them."""
        ...

    async def prompt(self, connections: Sequence[TcpConnection]) -> None:
        """Make each socket send a packet without data. A peer that does not know the connection answers with a reset."""
        ...

    async def is_peer_silent(self, connection: TcpConnection) -> bool:
        """Return True if nothing answers at the peer's address."""
        ...

    async def abort(self, connections: Sequence[TcpConnection]) -> None:
        """Abort these connections. A socket that is about to resend its SYN (`TcpConnection.retries_soon`) is
        redirected to another task instead.
        """
        ...


@runtime_checkable
class SeesConnections(Protocol):
    """A `Networking` executor that can end its containers' connections. Without this capability, a connection with a
    lost task lasts until TCP gives up.
    """

    connections: ContainerConnections


@runtime_checkable
class ManagesStrayTasks(Protocol):
    """The capability of an executor whose tasks keep running after their node's state directory is deleted."""

    async def strays(self) -> tuple[StrayTask, ...]:
        """Return the tasks that run on this host but belong to other nodes."""
        ...

    async def end_stray(self, task_id: TaskId) -> None:
        """Stop a stray task gracefully. Data that the task wrote outside its node's state directory is kept."""
        ...


@runtime_checkable
class SupportsDiagnostics(Protocol):
    """The capability of an executor that lets `swarm doctor` run checks from the point of view of its containers."""

    async def process_on(self, number: int) -> tuple[int, str]:
        """Return the PID of a container on network `number` and the address of its DNS server. The PID is 0 if no such
        container runs on this host.
        """
        ...

    async def why_no_image(self, image: str) -> str:
        """Return the reason why the image is not available from its registry, or an empty string if it is available."""
        ...


@runtime_checkable
class HasDataDirectory(Protocol):
    """The capability of an executor whose runtime stores data outside the node's state directory."""

    @property
    def data_directory(self) -> str:
        """The directory of the runtime's containers and volumes, or empty until the runtime has responded."""
        ...


@runtime_checkable
class PullsImages(Protocol):
    """The capability of an executor that pulls images from registries. The executor's pull counters never decrease."""

    @property
    def images_pulled(self) -> int:
        """The number of images pulled since the executor was opened."""
        ...

    @property
    def pulls_failed(self) -> int:
        """The number of failed pull attempts."""
        ...


@runtime_checkable
class SeesTaskProcesses(Protocol):
    """The capability of an executor that can tell whether a task runs while its runtime does not respond. Without this
    capability, the tasks of a runtime that fails are assumed to have ended.
    """

    def is_task_running(self, pid: int, handle: str) -> bool:
        """Return True if the task that started with this `Running.pid` and `Running.handle` is known to be running."""
        ...


@runtime_checkable
class PrefetchesImages(Protocol):
    """The capability of an executor that can pull an image before any task needs it. Without this capability, an update
    assumes that its image is available.
    """

    async def prefetch_image(self, image: str, registry_auth: str) -> str | None:
        """Return once the image is on this node. Raises the same errors as `Controller.prepare`.

        If the image is a PostgreSQL server, the result may be its major version.
        """
        ...


@frozen
class SharedImage:
    """A container image that this node received from another node, or that other nodes can fetch from this node."""

    id: str
    """The ID of the image in this node's engine."""
    name: str
    """The image name as the user typed it. The name may since have been reassigned to another image."""


@frozen
class ClusterRegistryCredentials:
    """The cluster's credentials for a registry."""

    username: str
    password: str = field(repr=False)
    age: str
    """The age of the credentials in human-readable form, such as `14 hours old`."""


class ClusterImages(Protocol):
    """The interface through which an executor uses the cluster's shared images and registry credentials."""

    async def is_held(self, image: str) -> bool:
        """Return True if some node offers this image to other nodes. `image` must include the digest."""
        ...

    async def login(self, image: str) -> ClusterRegistryCredentials | None:
        """Return the cluster's credentials for the image's registry, or None if there are none."""
        ...

    def described(self, base: NodeDescription) -> NodeDescription:
        """Return `base` extended with the images that other nodes can fetch from this node."""
        ...

    async def bring(self, image: str) -> SharedImage | None:
        """Fetch an image from another node into this node's engine. `image` must include the digest.

        Return None if no node has the image. If the transfer has not finished, raise `TemporaryError` with a message
        that says what the transfer is waiting for.
        """
        ...


@runtime_checkable
class SharesImages(Protocol):
    """The capability of an executor whose engine can send images to other nodes and receive images from them."""

    @property
    def engine_socket(self) -> str:
        """The path of the engine's socket, or an empty string if the engine is not on this host."""
        ...

    def use_images(self, images: ClusterImages) -> None:
        """Make the executor look for images in `images` before it contacts a registry."""
        ...


class PulledImages(Protocol):
    """The records of the images that an executor has pulled from registries for tasks."""

    on_change: Callable[[], object]

    @property
    def records(self) -> Collection[PullRecord]: ...

    async def refresh(self) -> None:
        """Forget the images that are gone or have become the user's. Raises `ExecutorError`."""
        ...

    def mark_needed(self, image_ids: Collection[str], now: float) -> None:
        """Record that these images are needed at the Unix time `now`."""
        ...

    async def remove(self, image_id: str) -> None:
        """Delete a recorded image, unless a container uses it or it has become the user's. Raises `ExecutorError`."""
        ...


@runtime_checkable
class RecordsPulledImages(Protocol):
    """The capability of an executor that can tell the images that it has pulled from the user's own."""

    @property
    def pulled_images(self) -> PulledImages: ...

    @property
    def image_directories(self) -> tuple[str, ...]:
        """The directories in which the runtime stores its images, or none until the runtime has responded."""
        ...


@runtime_checkable
class ReportsStandaloneContainers(Protocol):
    """The capability of an executor that discovers standalone containers on cluster networks and lists them in its node
    description. A standalone container is a container that does not belong to a task.
    """

    def tell_guests(self, changed: Callable[[], None]) -> None:
        """Register a callback to be invoked whenever the set of standalone containers changes."""
        ...


@runtime_checkable
class KeepsHostRules(Protocol):
    """The capability of an executor whose firewall rules outlive both its tasks and the daemon."""

    async def remove_host_rules(self) -> None:
        """Remove those rules. This is called after the node has left its cluster and the executor has stopped."""
        ...


@runtime_checkable
class ConfinesRehearsals(Protocol):
    """The capability of an executor that can keep its tasks from reaching other machines. A rehearsal uses no other."""

    def confine_to_machine(self) -> None:
        """Confine all tasks, and refuse those that cannot be confined. This is called before any other method."""
        ...


@runtime_checkable
class Networking(Protocol):
    """The capability of an executor whose tasks can attach to cluster networks. Such an executor also reports the
    plugin `NETWORK_PLUGIN`.
    """

    async def connect(self, place: NodeNetwork, peers: frozenset[str]) -> None:
        """Create this node's part of a network, connect it to the nodes at the IP addresses in `peers`, and assign the
        gateway address.

        This method is idempotent. It is called again whenever the peers change and after a restart. It raises the same
        errors as a `Controller`.
        """
        ...

    async def disconnect(self, number: int) -> None:
        """Remove this node's part of network `number`. Do nothing if it does not exist."""
        ...

    async def connected(self) -> frozenset[int]:
        """Return the numbers of the networks that this node is connected to. The agent disconnects the node from any
        network that no local task uses.
        """
        ...


@runtime_checkable
class ReportsDatabaseWrites(Protocol):
    """A controller that can tell whether its task has changed a database, which makes a rollback unsafe."""

    async def has_written_database(self) -> bool | None:
        """Return whether a database in the exited task's writable mounts may have changed since the task started.

        Return None if the mounts cannot be read. Raises `ExecutorError`.
        """
        ...


@runtime_checkable
class RecordsReadiness(Protocol):
    """A controller that needs to know whether its task has been ready. Only the agent knows that for a routed task."""

    def record_readiness(self) -> None:
        """Record that the task has become ready, so that whatever it writes counts as its slot's data."""
        ...


@runtime_checkable
class SupportsSurvey(Protocol):
    """A controller whose task can verify a backup. The methods need a started task, and raise `ExecutorError`."""

    async def has_health_check(self) -> bool:
        """Return whether the task has a health check, from either its spec or its image."""
        ...

    async def survey_volumes(self) -> tuple[VolumeSurvey, ...]:
        """Return the content of each volume that the task can write to, including anonymous ones."""
        ...

    async def observe_server(self) -> ServerObservation:
        """Observe the task's progress in opening its database."""
        ...
