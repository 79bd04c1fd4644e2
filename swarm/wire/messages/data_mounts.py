"""Nodes' reports of the data directories that their tasks have mounted, and requests about anonymous volumes."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.restrictions import Unrestricted
from swarm.model.users import UserRole
from swarm.model.volumes.inventory import AnonymousVolumeView, DataMount
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_host_change
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import MANAGERS, NODES, OPERATORS, At, wire_message


@wire_message("volumes.data_mounts", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportDataMounts(Request[bool]):
    """Replace the store's data mounts of the calling node. The reply is False if the node must send them again, because
    one transaction could not hold all changes.
    """

    mounts: tuple[DataMount, ...]


@wire_message("volumes.orphaned_mounts", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ListOrphanedMounts(Request[tuple[str, ...]]):
    """List the IDs of the calling node's data mounts that may expire, because their service no longer exists."""


@wire_message("volumes.list_anonymous", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListAnonymousVolumes(Request[tuple[AnonymousVolumeView, ...]]):
    """List the anonymous volumes that may hold data, by service and slot. Users see only those of their stacks."""

    stale: bool = False


@wire_message("volumes.prune_anonymous", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.ANONYMOUS_VOLUME)
@audited(lambda m: describe_host_change("volume.prune", m.name, is_dry_run=m.is_dry_run))
@frozen
class PruneAnonymousVolume(Request[AnonymousVolumeView]):
    """Delete an unused anonymous volume. The request fails if its node cannot be reached, and is never carried out later."""

    name: Unrestricted[str]
    is_dry_run: Unrestricted[bool] = False


@wire_message("volumes.delete_anonymous", to="carrier", at=At.NODE, roles=MANAGERS)
@frozen
class DeleteAnonymousVolume(Request[None]):
    """Make a node delete an anonymous volume, unless a container uses it."""

    name: str
