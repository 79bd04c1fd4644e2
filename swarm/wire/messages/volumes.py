"""Local volumes, as operators see them: where their data are, and who uses them."""

from __future__ import annotations

from attrs import frozen

from swarm.model.copies import OnLoss
from swarm.model.driver_volumes import DriverVolume
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Volume
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class VolumeView:
    """A volume, its nodes and the services that use it."""

    volume: Volume
    homes: tuple[str, ...] = ()
    """The names of the nodes that have its data. `w1 (down)` if a node takes no tasks."""
    services: tuple[str, ...] = ()
    move: str = ""
    """Where its data move, and how far that is: `to w2: copying`. Empty if they stay."""
    trouble: str = ""
    """Why no copy is made at present. Empty if all is well, or none is wanted."""
    made: DriverVolume | None = None
    """For a volume that a driver makes. `volume` then has its name and its nodes alone, and `homes` says what happens there."""
    problem: str = ""
    """Why no task may start with the volume; empty if tasks may."""
    remedy: str = ""
    """The operator's remedy for `problem`; empty if waiting is enough."""


@frozen
class DirectoryView:
    """One directory of a volume, as an operator sees it."""

    id: str
    """`NODE` for the directory that tasks mount, otherwise `NODE:LOCATION`. Commands take it as an argument."""
    node_id: NodeId
    node: str
    role: str
    generation: int
    """0 if it has none."""
    token: str
    relation: str
    """How its data relates to the primary's: `current`, `included` (the primary has all of it), `newer`, `diverged` (it may hold
    writes that the primary lacks), `separate` (another volume of this name) or `unknown`."""
    size_bytes: int | None
    written_at: Instant | None
    """None, like the size, if it is unknown."""
    snapshot_at: Instant | None = None
    volume: str = ""
    """The engine volume that holds it, if it was set aside."""
    deletion: str = ""
    """`pending`, or why the node has refused to delete it. Empty if nobody has asked."""


@wire_message("volumes.list", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class ListVolumes(Request[tuple[VolumeView, ...]]):
    """All volumes, in order of creation."""

    stale: bool = False


@wire_message("volumes.get", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class InspectVolume(Request[VolumeView]):
    """Get one volume."""

    name: str


@wire_message("volumes.update", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class UpdateVolume(Request[VolumeView]):
    """Say on which nodes the data are. Creates the volume if it is not known. PRECONDITION: a task uses it elsewhere."""

    name: str
    homes: tuple[str, ...]


@wire_message("volumes.copies", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class SetCopies(Request[VolumeView]):
    """Say how a volume is copied to other nodes. None leaves a value as it is."""

    name: str
    count: int | None = None
    every_s: float | None = None
    on_loss: OnLoss | None = None
    may_create: bool = False
    """Whether the volume need not be known yet."""
    max_age_s: float | None = None


@wire_message("volumes.move", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class MoveVolume(Request[VolumeView]):
    """Begin to move a volume with its data to another node. Its tasks follow. PRECONDITION says what is in the way."""

    name: str
    node: str


@wire_message("volumes.remove", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class RemoveVolumes(Request[tuple[VolumeView, ...]]):
    """Forget where these volumes are, and have drivers delete theirs, all or none. PRECONDITION: a service uses one."""

    names: tuple[str, ...]
    force: bool = False
    """Forget the volumes of drivers at once, whatever these say."""


@wire_message("volumes.list_directories", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class ListVolumeDirectories(Request[tuple[DirectoryView, ...]]):
    """List every directory that nodes have of a volume. Nodes that answer measure theirs now."""

    name: str


@wire_message("volumes.promote", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class PromoteDirectory(Request[VolumeView]):
    """Make a directory the primary, whatever its age, and restart the volume's tasks there. Nothing is deleted.

    For a replica, the volumes that are used together with this one switch to the same snapshot.
    """

    name: str
    directory: str
    """A `DirectoryView.id`; with `is_empty`, a node."""
    is_empty: bool = False
    """Start with an empty directory."""
    token: str | None = None
    """The `DirectoryView.token` that the operator has seen. OUT_OF_DATE if the directory has another one by now."""


@wire_message("volumes.prune", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class PruneDirectories(Request[tuple[DirectoryView, ...]]):
    """Have nodes delete directories of a volume, and return these. The primary and its current replicas are never deleted."""

    name: str
    directories: tuple[str, ...] = ()
    """`DirectoryView.id`s, which may hold data that exists nowhere else. If empty: all whose data the primary includes."""
    is_dry_run: bool = False
