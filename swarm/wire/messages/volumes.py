"""Local volumes, as operators see them: where their data are, and who uses them."""

from __future__ import annotations

from attrs import frozen

from swarm.model.volumes.replicas import OnLoss
from swarm.plan.requests.views import DirectoryView as DirectoryView
from swarm.plan.requests.views import VolumeView as VolumeView
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message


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
