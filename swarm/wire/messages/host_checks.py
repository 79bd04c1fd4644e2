"""Requests that find out what the nodes' hosts have, before a task is placed on them."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.features import Feature, class_since
from swarm.model.reports.host_checks import HostFinding, NewDirectory, PathFacts, PathLocations, TaskCheck
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import MANAGERS, OPERATORS, At, Lane, wire_message


@wire_message("stacks.locate_paths", to="stacks", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class LocatePaths(Request[PathLocations]):
    """Find the nodes that have these absolute paths. No node is asked for a user who may not create bind mounts."""

    paths: tuple[str, ...]


@wire_message("examiner.check_paths", to="examiner", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class CheckPaths(Request[PathFacts]):
    """Check which of these absolute paths the receiving node's engine can mount."""

    paths: tuple[str, ...]


@wire_message("examiner.check_tasks", to="examiner", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@class_since(Feature.HOST_CHECKS)
@frozen
class CheckTasks(Request[tuple[HostFinding, ...]]):
    """Find the reasons why the receiving node would reject tasks. Nothing is pulled or created."""

    checks: tuple[TaskCheck, ...]


@wire_message("examiner.create_directories", to="examiner", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@class_since(Feature.CREATED_DIRECTORIES)
@frozen
class CreateDirectories(Request[tuple[str, ...]]):
    """Create the sources of bind mounts on the receiving node.

    The reply has one string for each directory: the reason why it was not created, or an empty string.
    """

    directories: tuple[NewDirectory, ...]
    is_dry_run: bool = False
