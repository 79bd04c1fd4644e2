"""Operator requests for local volumes: where their data is, and which services use them."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since
from swarm.model.reports.views import DirectoryView as DirectoryView
from swarm.model.reports.views import VolumeView as VolumeView
from swarm.model.restrictions import OwnVolume, Unrestricted
from swarm.model.users import UserRole
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_change
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("volumes.list", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListVolumes(Request[tuple[VolumeView, ...]]):
    """List all volumes, in order of creation."""

    stale: bool = False


@wire_message("volumes.get", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class InspectVolume(Request[VolumeView]):
    """Get one volume."""

    name: str


@wire_message("volumes.update", to="control", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("volume.update", m.name))
@frozen
class UpdateVolume(Request[VolumeView]):
    """Set the nodes that hold a volume's data, creating the volume if it is unknown.

    Fails with PRECONDITION if a task uses the volume on another node.
    """

    name: str
    homes: tuple[str, ...]


@wire_message("volumes.copies", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(lambda m: describe_change("volume.set-replicas", m.name))
@frozen
class SetVolumeReplication(Request[VolumeView]):
    """Configure how a volume is replicated to other nodes. A field that is None keeps its current value."""

    name: OwnVolume[str]
    count: Unrestricted[int | None] = None
    every_s: Unrestricted[float | None] = None
    on_loss: Unrestricted[FailoverPolicy | None] = None
    may_create: Unrestricted[bool] = False
    """Whether to accept a volume that does not exist yet."""
    max_age_s: Unrestricted[float | None] = None


@wire_message("volumes.move", to="control", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("volume.move", m.name, detail=f"to {m.node}"))
@frozen
class MoveVolume(Request[VolumeView]):
    """Start moving a volume and its data to another node; its tasks follow. Fails with PRECONDITION if something blocks
    the move.
    """

    name: str
    node: str


@wire_message("volumes.remove", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(lambda m: describe_change("volume.remove", *m.names))
@frozen
class RemoveVolumes(Request[tuple[VolumeView, ...]]):
    """Atomically remove the given volumes. For a local volume, the cluster only forgets its location. A CSI volume is
    deleted by its plugin.

    Fails with PRECONDITION if a service uses any of the volumes.
    """

    names: OwnVolume[tuple[str, ...]]
    force: Unrestricted[bool] = False
    """Whether to forget CSI volumes immediately, regardless of what their plugins report."""


@wire_message("volumes.list_directories", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListVolumeDirectories(Request[tuple[DirectoryView, ...]]):
    """List all directories of a volume on all nodes. Each reachable node first measures its own directories."""

    name: str


@wire_message("volumes.promote", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.RESTORE_UNDO)
@audited(lambda m: describe_change("volume.promote", m.name))
@frozen
class PromoteDirectory(Request[VolumeView]):
    """Make a directory the volume's primary directory, regardless of its age, and restart the volume's tasks there.
    Nothing is deleted.

    The volumes that are used together with this one switch to their directories from the same moment.
    """

    name: OwnVolume[str]
    directory: Unrestricted[str]
    """The `DirectoryView.id` of the directory to promote. If `is_empty` is set, this field instead names the node on
    which to create an empty directory.
    """
    is_empty: Unrestricted[bool] = False
    """Whether to start with an empty directory."""
    token: Unrestricted[str | None] = None
    """The `DirectoryView.token` that the operator saw. The request fails with OUT_OF_DATE if the token has changed since."""
    companions: Unrestricted[dict[str, str] | None] = field(
        default=None, metadata=since(Feature.DATA_SAFETY, when=bool)
    )
    """The `PromotionPreview.promoted` that the operator saw, which is checked like `token`. If it is None, other volumes
    change only together with a replica.
    """


@wire_message("volumes.prune", to="control", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("volume.prune", m.name, is_dry_run=m.is_dry_run))
@frozen
class PruneDirectories(Request[tuple[DirectoryView, ...]]):
    """Make nodes delete directories of a volume, and return those directories. The primary and its current replicas are
    never deleted.
    """

    name: str
    directories: tuple[str, ...] = ()
    """The IDs (`DirectoryView.id`) of the directories to delete. Directories listed here are deleted even if their data
    exists nowhere else. An empty tuple selects all directories whose data is also in the primary directory.
    """
    is_dry_run: bool = False
