"""Asks the cluster whether the user may bind paths, and which nodes have them."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, fail
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.reports.host_checks import PathLocation, PathLocations
from swarm.model.users import UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.host_checks import LocatePaths
from swarm.wire.messages.users import WhoAmI

OLDER_NODES = "the nodes of an older version"
"""The entry in `unknown_nodes` if the leader, or the node that the command talks to, is too old to ask any node."""


def fetch_path_locations(context: Context, paths: Sequence[str]) -> PathLocations:
    """Return whether the user may create bind mounts and, if so, the location of each of these absolute paths."""
    try:
        return context.ask_or_raise(LocatePaths(tuple(paths)), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if not has_cause(error, ErrorCause.UNKNOWN_MESSAGE):
            fail(error)
    try:
        user = context.ask_or_raise(WhoAmI(), DAEMON_REQUEST_TIMEOUT_S)
        if user.access is not UserRole.ADMIN and not (user.access is UserRole.DEPLOYER and user.has_power):
            return PathLocations(may_bind=False)
    except SwarmError as error:
        # The local socket has no user, and grants full access. A version without users has only admins.
        if error.code is not ErrorCode.DENIED and not has_cause(error, ErrorCause.UNKNOWN_MESSAGE):
            fail(error)
    return PathLocations(True, tuple([PathLocation(path, unknown_nodes=(OLDER_NODES,)) for path in paths]))
