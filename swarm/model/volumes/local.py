"""The stored object of a local volume: which nodes hold its data, and where it is moving."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import NEVER, Instant, NodeId, Version
from swarm.model.states import MoveStep
from swarm.model.union_tags import union_tag
from swarm.model.volumes.markers import Directory, Generation, Promotion
from swarm.model.volumes.replicas import NO_COPIES, Copies


@frozen(weakref_slot=False)
class Home:
    """The primary node of a volume."""

    node_id: NodeId
    """Empty if markers prove that the generation exists, but no node has reported its primary."""
    hostname: str = ""
    """For people: the node may have left the cluster."""
    is_given_up: bool = False
    """Whether the node was removed by force, or is off, as an operator says."""
    generation: Generation | None = None
    """The marker must have it before a task starts. None on nodes that write no markers, and before adoption."""
    promotion: Promotion | None = None
    """Set until the node reports a primary of `generation`."""
    is_extra: bool = False
    """It began empty when a service grew. A service with one replica never uses it while the original exists."""


@frozen(weakref_slot=False)
class Move:
    """The move of a volume's data to another node."""

    source: NodeId
    target: NodeId
    ticket: str = field(repr=False)
    """What the target shows the source to get the data. Only these two nodes know it."""
    step: MoveStep = MoveStep.COPYING
    started_at: Instant = NEVER
    error: str = ""
    """Why it does not go on at present."""
    is_drain: bool = False
    """It began since the source was drained, and ends if that is over before the tasks have stopped."""
    is_whole: bool = False
    """The target has the last changes, and waits for those of volumes that are used together with this one."""
    successor: str = ""
    """The token of the generation that begins when the data arrives. Empty for a move that an earlier release started."""
    deadline: Instant = NEVER
    """When the move is aborted so that the service restarts at the source. Set when its tasks are told to stop."""


@frozen(weakref_slot=False)
class MoveFailure:
    """The last move that was aborted. It is cleared when a move completes."""

    target: NodeId
    error: str
    at: Instant
    count: int = 1
    """Aborted moves in a row. A drain waits longer after each, because every attempt stops the service."""


@frozen(weakref_slot=False)
class AwaitedNode:
    """A node that held the volume's primary or a replica when the backup was made, and has not reported since the restore."""

    node_id: NodeId
    hostname: str
    is_former_manager: bool = False
    """The restore has removed the node, so its machine can only return under a new id."""
    was_primary: bool = False


@frozen(weakref_slot=False)
class Verification:
    """The store was restored from a backup, so nodes may have newer data than it knows. No task starts meanwhile."""

    awaited: tuple[AwaitedNode, ...] = ()


@frozen(weakref_slot=False)
class Deletion:
    """A directory that an operator has asked to delete."""

    node_id: NodeId
    location: str
    token: str
    is_forced: bool = False
    """Delete it even if it was written to after it was superseded."""
    error: str = ""
    """Why the node has refused. The deletion is not retried."""


@union_tag("Volume")
@frozen(weakref_slot=False)
class Volume:
    """A named volume of the nodes' own engines, and where its data are. Its store key is its name.

    It is created before the first task starts with it. Tasks that name it go to its homes.
    """

    name: str
    homes: tuple[Home, ...] = ()
    """In the order in which they got it. More than one if several tasks of a service use it on different nodes."""
    created_at: Instant = NEVER
    version: Version = Version(0)
    move: Move | None = None
    copies: Copies = NO_COPIES
    directories: tuple[Directory, ...] = ()
    """Every directory of the volume that nodes have reported, sorted by node and location."""
    verification: Verification | None = None
    move_failure: MoveFailure | None = None
    deletions: tuple[Deletion, ...] = ()
    is_unlisted: bool = False
    """Only `directories` is known: the volume was removed, or nodes have reported one that the store never had. Commands do not
    show it. It is listed again when a service uses it, and deleted with its last directory."""
    removed_id: str = ""
    """The volume id at the time of `swarm volume rm`, which permits an empty start. Empty for a volume that was not removed."""
    changed_at: Instant = NEVER
    """When the last update was proposed, which is the time of its events. The store actor sets it once the volume has markers."""

    @property
    def id(self) -> str:
        return self.name

    @property
    def nodes(self) -> list[NodeId]:
        """The ids of its homes."""
        return [home.node_id for home in self.homes]
