"""Defines the Docker API routes that non-admin users may use. Pure.

Each entry names the message that the equivalent `swarm` command sends, and requires the same role.
The message's declaration is therefore the only source of permissions. It also decides what a deployer may change, once the
request has been converted to that message.
"""

from __future__ import annotations

import re
from enum import Enum, auto

from swarm.actors.control.user_permissions import require_role
from swarm.classes import frozen
from swarm.model.users import User, UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.authorize import LOCAL_ONLY_MESSAGE
from swarm.wire.messages import control, events, exec, images, locks, networks, secrets, usage
from swarm.wire.messages.users import WhoAmI
from swarm.wire.permissions import get_rule


class RouteBackend(Enum):
    """The backend that handles a non-admin's request. Admins get the same responses as on the manager's own socket."""

    CLUSTER = auto()
    """The cluster's routes only."""
    NODE = auto()
    """The manager's handlers, as on its local socket, which combine cluster state and engine responses."""
    ENGINE = auto()
    """The manager's Docker Engine."""
    CONTAINERS = auto()
    """The cluster's tasks, presented as a list of containers."""
    TASK = auto()
    """The engine that runs the named task container."""
    PROGRAM = auto()
    """The engine on which this user created the exec instance."""
    HIDDEN = auto()
    """No backend. The response is 404, whether or not the object exists."""


@frozen
class RouteRule:
    """The access rule for one route. In `pattern`, `{name}` matches one path segment and `{name...}` one or more."""

    method: str
    pattern: str
    like: type
    """The equivalent control API message, which determines the required role."""
    way: RouteBackend = RouteBackend.CLUSTER


ROUTE_RULES = (
    RouteRule("GET", "/_ping", WhoAmI, RouteBackend.NODE),
    RouteRule("GET", "/version", WhoAmI, RouteBackend.NODE),
    RouteRule("GET", "/info", control.GetCluster, RouteBackend.NODE),
    RouteRule("GET", "/events", events.FollowEvents),
    # --- services and what they use
    RouteRule("GET", "/services", control.ListServices),
    RouteRule("GET", "/services/{id}", control.GetService),
    RouteRule("GET", "/services/{id}/logs", control.FollowLogs),
    RouteRule("POST", "/services/create", control.CreateService),
    RouteRule("POST", "/services/{id}/update", control.UpdateService),
    RouteRule("DELETE", "/services/{id}", control.RemoveService),
    RouteRule("GET", "/tasks", control.ListTasks),
    RouteRule("GET", "/tasks/{id}", control.GetTask),
    RouteRule("GET", "/tasks/{id}/logs", control.FollowLogs),
    RouteRule("GET", "/secrets", secrets.ListFiles),
    RouteRule("GET", "/secrets/{id}", secrets.InspectFile),
    RouteRule("POST", "/secrets/create", secrets.CreateFile),
    RouteRule("POST", "/secrets/{id}/update", secrets.UpdateFile),
    RouteRule("DELETE", "/secrets/{id}", secrets.RemoveFiles),
    RouteRule("GET", "/configs", secrets.ListFiles),
    RouteRule("GET", "/configs/{id}", secrets.ReadConfig),
    RouteRule("POST", "/configs/create", secrets.CreateFile),
    RouteRule("POST", "/configs/{id}/update", secrets.UpdateFile),
    RouteRule("DELETE", "/configs/{id}", secrets.RemoveFiles),
    RouteRule("GET", "/networks", networks.ListNetworks),
    RouteRule("GET", "/networks/{id}", networks.InspectNetwork),
    RouteRule("POST", "/networks/create", networks.CreateNetwork),
    RouteRule("DELETE", "/networks/{id}", networks.RemoveNetworks),
    # --- nodes and the cluster
    RouteRule("GET", "/nodes", control.ListNodes),
    RouteRule("GET", "/nodes/{id}", control.GetNode),
    RouteRule("POST", "/nodes/{id}/update", control.UpdateNode),
    RouteRule("DELETE", "/nodes/{id}", control.RemoveNode),
    RouteRule("GET", "/swarm", control.GetToken),  # the response includes the join tokens
    RouteRule("POST", "/swarm/update", control.UpdateClusterSettings),
    RouteRule("GET", "/swarm/unlockkey", locks.GetUnlockKey),
    # --- task containers
    RouteRule("GET", "/containers/json", control.ListTasks, RouteBackend.CONTAINERS),
    RouteRule("GET", "/containers/{id}/json", control.GetTask, RouteBackend.TASK),
    RouteRule("GET", "/containers/{id}/logs", control.FollowLogs, RouteBackend.TASK),
    RouteRule("GET", "/containers/{id}/top", exec.RunExec, RouteBackend.TASK),
    RouteRule("GET", "/containers/{id}/stats", usage.GetUsage, RouteBackend.TASK),
    RouteRule("GET", "/containers/{id}/archive", exec.RunExec, RouteBackend.TASK),
    RouteRule("PUT", "/containers/{id}/archive", exec.RunExec, RouteBackend.TASK),
    RouteRule("POST", "/containers/{id}/exec", exec.RunExec, RouteBackend.TASK),
    RouteRule("POST", "/exec/{id}/start", exec.RunExec, RouteBackend.PROGRAM),
    RouteRule("POST", "/exec/{id}/resize", exec.RunExec, RouteBackend.PROGRAM),
    RouteRule("GET", "/exec/{id}/json", exec.RunExec, RouteBackend.PROGRAM),
    # --- the image routes that deploying services requires
    RouteRule("GET", "/images/json", images.ListImages, RouteBackend.ENGINE),
    RouteRule("GET", "/images/{name...}/json", images.ListImages, RouteBackend.ENGINE),
    RouteRule("GET", "/distribution/{name...}/json", control.CreateService, RouteBackend.ENGINE),
    RouteRule("POST", "/auth", control.CreateService, RouteBackend.ENGINE),
    # --- `docker inspect` tries these before services, tasks, secrets and configs, and would stop at a 403
    RouteRule("GET", "/volumes/{id}", WhoAmI, RouteBackend.HIDDEN),
    RouteRule("GET", "/plugins/{name...}/json", WhoAmI, RouteBackend.HIDDEN),
)
LOCAL_ONLY_PATHS = frozenset({"/swarm/init", "/swarm/join", "/swarm/leave", "/swarm/unlock"})
"""The paths that act on one specific host, and so may not be requested remotely."""
_NAME_SEGMENT_REGEX = r"[\w.:@%-]+"
_DOT_SEGMENTS = frozenset({".", ".."})


def _compile_pattern(pattern: str) -> re.Pattern[str]:
    parts = [
        rf"{_NAME_SEGMENT_REGEX}(?:/{_NAME_SEGMENT_REGEX})*"
        if part.endswith("...}")
        else "[^/]+"
        if part.startswith("{")
        else re.escape(part)
        for part in pattern.split("/")
    ]
    return re.compile("/".join(parts), re.ASCII)


_STATIC_ROUTES = {(entry.method, entry.pattern): entry for entry in ROUTE_RULES if "{" not in entry.pattern}
_PARAMETERIZED_ROUTES = [(entry, _compile_pattern(entry.pattern)) for entry in ROUTE_RULES if "{" in entry.pattern]


def find_route_rule(method: str, path: str) -> RouteRule | None:
    """Return the rule for a request, or None if the request is admin-only. `path` has no version prefix."""
    method = "GET" if method == "HEAD" else method
    if (fixed := _STATIC_ROUTES.get((method, path))) is not None:
        return fixed
    if not _DOT_SEGMENTS.isdisjoint(path.lower().replace("%2e", ".").replace("%2f", "/").split("/")):
        return None  # the engine would normalize this path into a different route
    return next(
        (entry for entry, form in _PARAMETERIZED_ROUTES if entry.method == method and form.fullmatch(path)), None
    )


def get_required_role(method: str, path: str) -> UserRole:
    """Return the role that a request requires."""
    entry = find_route_rule(method, path)
    return UserRole.ADMIN if entry is None else get_rule(entry.like).access


def authorize_route(user: User, method: str, path: str) -> RouteRule | None:
    """Authorize a request and return its route rule, or None if the user is an admin. If the user lacks the required
    role, raise DENIED with a message that names the role.
    """
    if path in LOCAL_ONLY_PATHS:
        raise SwarmError(
            ErrorCode.DENIED, LOCAL_ONLY_MESSAGE, {"hint": "log in to the node's host and run the command there"}
        )
    require_role(user, get_required_role(method, path), f"{method} {path} of Docker's API")
    return None if user.access is UserRole.ADMIN else find_route_rule(method, path)
