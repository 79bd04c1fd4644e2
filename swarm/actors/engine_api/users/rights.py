"""What people may ask of Docker's API: one entry for each route that is not for admins alone. Pure.

An entry names the message of the `swarm` command that asks for the same, and its role counts. So there is one table of rights,
`control/user_permissions.py`. What a deployer may change is decided there too, when the request has become that message.
"""

from __future__ import annotations

import re
from enum import Enum, auto

from attrs import frozen

from swarm.actors.control.user_permissions import require, rule_for
from swarm.model.users import Access, Person
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.authorize import NOT_HERE
from swarm.wire.messages import control, events, exec, images, locks, networks, secrets, usage
from swarm.wire.messages.users import WhoAmI


class Way(Enum):
    """Who answers somebody who is no admin. Admins get the same answers as on the manager itself."""

    CLUSTER = auto()
    """The cluster alone."""
    NODE = auto()
    """The manager answers as on its local socket, from the cluster's state and its engine's replies."""
    ENGINE = auto()
    """The manager's Docker Engine answers."""
    CONTAINERS = auto()
    """The cluster's tasks, as a list of containers."""
    TASK = auto()
    """The engine of the task whose container is named."""
    PROGRAM = auto()
    """The engine in which this person has made the program."""


@frozen
class Entry:
    """A route. `{name}` stands for one part of the path, `{name...}` for one or more."""

    method: str
    pattern: str
    like: type
    """The message that asks for the same."""
    way: Way = Way.CLUSTER


TABLE = (
    Entry("GET", "/_ping", WhoAmI, Way.NODE),
    Entry("GET", "/version", WhoAmI, Way.NODE),
    Entry("GET", "/info", control.GetCluster, Way.NODE),
    Entry("GET", "/events", events.FollowEvents),
    # --- services and what they use
    Entry("GET", "/services", control.ListServices),
    Entry("GET", "/services/{id}", control.GetService),
    Entry("GET", "/services/{id}/logs", control.FollowLogs),
    Entry("POST", "/services/create", control.CreateService),
    Entry("POST", "/services/{id}/update", control.UpdateService),
    Entry("DELETE", "/services/{id}", control.RemoveService),
    Entry("GET", "/tasks", control.ListTasks),
    Entry("GET", "/tasks/{id}", control.GetTask),
    Entry("GET", "/tasks/{id}/logs", control.FollowLogs),
    Entry("GET", "/secrets", secrets.ListFiles),
    Entry("GET", "/secrets/{id}", secrets.InspectFile),
    Entry("POST", "/secrets/create", secrets.CreateFile),
    Entry("POST", "/secrets/{id}/update", secrets.UpdateFile),
    Entry("DELETE", "/secrets/{id}", secrets.RemoveFiles),
    Entry("GET", "/configs", secrets.ListFiles),
    Entry("GET", "/configs/{id}", secrets.ReadConfig),
    Entry("POST", "/configs/create", secrets.CreateFile),
    Entry("POST", "/configs/{id}/update", secrets.UpdateFile),
    Entry("DELETE", "/configs/{id}", secrets.RemoveFiles),
    Entry("GET", "/networks", networks.ListNetworks),
    Entry("GET", "/networks/{id}", networks.InspectNetwork),
    Entry("POST", "/networks/create", networks.CreateNetwork),
    Entry("DELETE", "/networks/{id}", networks.RemoveNetworks),
    # --- nodes and the cluster
    Entry("GET", "/nodes", control.ListNodes),
    Entry("GET", "/nodes/{id}", control.GetNode),
    Entry("POST", "/nodes/{id}/update", control.UpdateNode),
    Entry("DELETE", "/nodes/{id}", control.RemoveNode),
    Entry("GET", "/swarm", control.GetToken),  # it has the join tokens
    Entry("POST", "/swarm/update", control.UpdateClusterSettings),
    Entry("GET", "/swarm/unlockkey", locks.GetUnlockKey),
    # --- containers of tasks
    Entry("GET", "/containers/json", control.ListTasks, Way.CONTAINERS),
    Entry("GET", "/containers/{id}/json", control.GetTask, Way.TASK),
    Entry("GET", "/containers/{id}/logs", control.FollowLogs, Way.TASK),
    Entry("GET", "/containers/{id}/top", exec.RunProgram, Way.TASK),
    Entry("GET", "/containers/{id}/stats", usage.GetUsage, Way.TASK),
    Entry("GET", "/containers/{id}/archive", exec.RunProgram, Way.TASK),
    Entry("PUT", "/containers/{id}/archive", exec.RunProgram, Way.TASK),
    Entry("POST", "/containers/{id}/exec", exec.RunProgram, Way.TASK),
    Entry("POST", "/exec/{id}/start", exec.RunProgram, Way.PROGRAM),
    Entry("POST", "/exec/{id}/resize", exec.RunProgram, Way.PROGRAM),
    Entry("GET", "/exec/{id}/json", exec.RunProgram, Way.PROGRAM),
    # --- images, as far as services need them
    Entry("GET", "/images/json", images.ListImages, Way.ENGINE),
    Entry("GET", "/images/{name...}/json", images.ListImages, Way.ENGINE),
    Entry("GET", "/distribution/{name...}/json", control.CreateService, Way.ENGINE),
    Entry("POST", "/auth", control.CreateService, Way.ENGINE),
)
OF_MACHINE = frozenset({"/swarm/init", "/swarm/join", "/swarm/leave", "/swarm/unlock"})
"""They concern one machine, so nobody may ask for them from another one."""
_NAME = r"[\w.:@%-]+"
_DOTS = frozenset({".", ".."})


def _compiled(pattern: str) -> re.Pattern[str]:
    parts = [
        rf"{_NAME}(?:/{_NAME})*" if part.endswith("...}") else "[^/]+" if part.startswith("{") else re.escape(part)
        for part in pattern.split("/")
    ]
    return re.compile("/".join(parts), re.ASCII)


_FIXED = {(entry.method, entry.pattern): entry for entry in TABLE if "{" not in entry.pattern}
_NAMED = [(entry, _compiled(entry.pattern)) for entry in TABLE if "{" in entry.pattern]


def entry_for(method: str, path: str) -> Entry | None:
    """The entry of a request, whose path has no version; None for what is for admins alone."""
    method = "GET" if method == "HEAD" else method
    if (fixed := _FIXED.get((method, path))) is not None:
        return fixed
    if not _DOTS.isdisjoint(path.lower().replace("%2e", ".").replace("%2f", "/").split("/")):
        return None  # engines tidy such paths up, and then they mean another route
    return next((entry for entry, form in _NAMED if entry.method == method and form.fullmatch(path)), None)


def access_for(method: str, path: str) -> Access:
    """The role that a request takes."""
    entry = entry_for(method, path)
    return Access.ADMIN if entry is None else rule_for(entry.like).access


def admit(person: Person, method: str, path: str) -> Entry | None:
    """Let a request in, and say how it is answered; None for an admin's. Raises DENIED, which says who may."""
    if path in OF_MACHINE:
        raise SwarmError(ErrorCode.DENIED, NOT_HERE, {"hint": "run it there, as a user of that machine"})
    require(person, access_for(method, path), f"{method} {path} of Docker's API")
    return None if person.access is Access.ADMIN else entry_for(method, path)
