"""Decides when the names of a service lead one of its tasks to itself. Pure.

Names lead to healthy tasks. A health check that calls its own service would therefore wait for itself forever, or test
another replica. A task gets its own addresses in these cases, and no other client's answer changes:

1. The command of its health check contains the name. This holds for the task's whole life.
2. It is starting, and there is no running task that the name could lead to.
3. It is starting, and has a health check, which may be a script that uses the name. This does not apply to a name
   that lists peers, which the task may need in order to join them: the service has no virtual IP, or shares the name.

`tasks.NAME` is never one of these names.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from swarm.classes import frozen
from swarm.model.ids import TaskId

_HOST_NAME_PATTERN = re.compile(r"(?:(?<=//)|(?<=/dev/tcp/)|(?<![\w./-]))\w[\w.-]*")
"""Matches a word that may be a host name. The components of a path, as in `localhost/api`, cannot."""
_DATABASE_OPTION_PATTERN = re.compile(r"(?<!\S)(?:-[Udu]|--user(?:name)?|--dbname)[ =]\S+")
"""Matches the user or database in a command such as `pg_isready -U postgres`, which often has the service's name."""


@frozen
class ClientTask:
    """The task that has sent a DNS query."""

    id: TaskId
    service: str
    """The case-folded name of the task's service."""
    slot: str
    hostname: str
    """The container's case-folded host name."""
    addresses: dict[int, tuple[str, ...]]
    """The IPv4 and IPv6 addresses on each cluster network, by the network's number."""
    checked_names: frozenset[str] = frozenset()
    """The possible host names in the health checks of the task and its sidecars. Empty if there is no check."""


def list_checked_names(command: Sequence[str]) -> frozenset[str]:
    """Return the case-folded words of a health check's command that may be host names."""
    text = _DATABASE_OPTION_PATTERN.sub("", " ".join(command))
    return frozenset(word.rstrip(".") for word in _HOST_NAME_PATTERN.findall(text.casefold()))


def leads_to_itself(task: ClientTask, name: str, *, is_starting: bool, has_peers: bool, lists_peers: bool) -> bool:
    """Return whether `name`, one of the names of the task's service, resolves to the task itself."""
    if name in task.checked_names:
        return True
    return is_starting and (not has_peers or (bool(task.checked_names) and not lists_peers))
