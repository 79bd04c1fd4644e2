"""What executors may be able to do beyond the contract in `base.py`: networks, images, tasks of other nodes.

The node looks with `isinstance` whether an executor has the methods. One without them misses the feature and nothing else.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Protocol, runtime_checkable

from attrs import field, frozen

from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import ClusterId, NodeId, TaskId
from swarm.model.specs import NodeDescription


@frozen
class Stray:
    """A task on this machine that belongs to another node."""

    task_id: TaskId
    node_id: NodeId
    name: str
    cluster_id: ClusterId = ClusterId("")
    """Empty when unknown."""
    is_forsaken: bool = False
    """The node's state is no longer on this machine, so that node cannot come back and continue with the task."""


@frozen
class Asker:
    """A container that asks a gateway for a name."""

    networks: frozenset[int]
    """The numbers of the cluster's networks that the container is on."""
    servers: tuple[str, ...] = ()
    """The container's own name servers; empty for the machine's."""
    domains: tuple[str, ...] = ()
    """The container's own search domains; empty for the machine's, `.` for none."""
    stack: str = ""
    """The stack that it belongs to."""


@runtime_checkable
class KnowsAskers(Protocol):
    """A `Networking` that can identify the container that asks for a name. Without it, names are resolved less
    reliably."""

    async def asker(self, number: int, address: str) -> Asker | None:
        """The container with this address on the network with this number; None while it is unknown. Called often."""
        ...


@runtime_checkable
class Balancing(Protocol):
    """A `Networking` on whose networks services can have an address of their own. Without it, the services' names lead
    to the addresses of their tasks."""

    async def balance(self, place: NetworkPlace, services: Mapping[str, Collection[str]]) -> None:
        """Lead new connections from this machine's containers to each of these addresses, to one of its tasks.

        Replaces what was wanted before. Connections to an address without tasks wait for the next one, and those to all
        others of `place.virtual_range` are refused. The node is connected to the network already. Raises
        `ExecutorError` when that is impossible.
        """
        ...


@runtime_checkable
class Outliving(Protocol):
    """Implemented by an executor whose tasks keep running when their node's state directory is deleted."""

    async def strays(self) -> tuple[Stray, ...]:
        """Tasks of other nodes that run on this machine."""
        ...

    async def end_stray(self, task_id: TaskId) -> None:
        """Stop one of them in order. What it has written outside its node's state stays."""
        ...


@runtime_checkable
class SeesAsContainers(Protocol):
    """Implemented by an executor through whose containers `swarm doctor` can look."""

    async def process_on(self, number: int) -> tuple[int, str]:
        """The process id of a container on the network with this number, and the address at which it asks for names. 0 if
        none runs here."""
        ...

    async def why_no_image(self, image: str) -> str:
        """Why the image's registry does not offer it; empty when it does."""
        ...


@runtime_checkable
class PullsImages(Protocol):
    """Implemented by an executor that fetches images from registries. The numbers only grow."""

    @property
    def images_pulled(self) -> int:
        """Images fetched since the executor was opened."""
        ...

    @property
    def pulls_failed(self) -> int:
        """Attempts that failed."""
        ...


@frozen
class BroughtImage:
    """An image that came from another node, or that other nodes can get here."""

    id: str
    """In this node's engine."""
    name: str
    """As its user typed it. By now it may be another image's."""


@frozen
class RegistryLogin:
    """The cluster's login for a registry."""

    username: str
    password: str = field(repr=False)
    age: str
    """In words: `14 hours old`."""


class ClusterImages(Protocol):
    """What a node's cluster does for its images."""

    async def is_held(self, image: str) -> bool:
        """Whether a node has an image, named with its digest, that others can get there."""
        ...

    async def login(self, image: str) -> RegistryLogin | None:
        """The cluster's login for the registry of an image; None if there is none."""
        ...

    def described(self, base: NodeDescription) -> NodeDescription:
        """`base` with the images that other nodes can get here."""
        ...

    async def bring(self, image: str) -> BroughtImage | None:
        """Bring an image, named with its digest, from another node to this engine. None if no node has it.

        Raises `TemporaryError`, which says what it waits for.
        """
        ...


@runtime_checkable
class SharesImages(Protocol):
    """Implemented by an executor whose engine can get images from other nodes, and give them."""

    @property
    def engine_socket(self) -> str:
        """The path of the engine's socket. Empty if the engine is not on this machine."""
        ...

    def use_images(self, images: ClusterImages) -> None:
        """Ask here before a registry is asked."""
        ...


@runtime_checkable
class SeesGuests(Protocol):
    """Implemented by an executor that finds containers on the cluster's networks that are no tasks. Its description has them."""

    def tell_guests(self, changed: Callable[[], None]) -> None:
        """Call this whenever they have changed."""
        ...


@runtime_checkable
class Networking(Protocol):
    """Implemented by an executor whose tasks can use networks of the cluster. It then also reports the plugin
    `NETWORK_PLUGIN`."""

    async def connect(self, place: NetworkPlace, peers: frozenset[str]) -> None:
        """Create this node's part of a network, connect it with the nodes at these IP addresses, and set up its
        gateway's address.

        Called again whenever the peers change, and after a restart. Succeeds if everything is done already. Raises the
        same errors as controllers.
        """
        ...

    async def disconnect(self, number: int) -> None:
        """Remove this node's part of the network with this number. Succeeds if there is none."""
        ...

    async def connected(self) -> frozenset[int]:
        """The numbers of the networks that this node has a part of. The agent removes those that none of its tasks
        uses."""
        ...
