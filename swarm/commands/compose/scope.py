"""Maps what the services of a file refer to (networks, volumes, secrets, configs) to the names in the cluster."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen

from swarm.commands.common.input import why_unreadable
from swarm.commands.compose.source.paths import Read, absolute
from swarm.commands.compose.values import Place
from swarm.model.specs import Mount
from swarm.model.states import FileKind

HOST = "host"
"""An external network of this name is the machine's own, as in Docker."""
BRIDGE = "bridge"
"""An external network of this name is that of the task's engine."""


def in_cluster(stack: str, key: str) -> str:
    """The name in the cluster of a service or network. Names there have no dots."""
    return f"{stack}_{key}".replace(".", "_")


@frozen
class ComposeScope:
    """What the services of one file can refer to. Mappings go from a key of the file to the name in the cluster."""

    stack: str
    directory: str
    """Where relative paths start."""
    environment: Mapping[str, str]
    read: Read
    networks: Mapping[str, str]
    local_networks: Mapping[str, str]
    """Networks that every machine has: key to `HOST` or `BRIDGE`."""
    volumes: Mapping[str, Mount]
    """Key to a mount without a target."""
    files: Mapping[tuple[FileKind, str], str]
    services: frozenset[str] = frozenset()
    """The keys of the services that are deployed."""
    left_out: frozenset[str] = frozenset()
    """The keys of those whose profiles are not wanted now."""
    containers: Mapping[str, str] = field(factory=dict)
    """Names that services give their containers, to the services' keys."""
    completed: frozenset[str] = frozenset()
    """The keys of those for whose end others wait, which makes them jobs."""

    def path(self, text: str) -> str:
        """The absolute path for a path in the file."""
        return absolute(text, self.directory, self.environment)


def content(place: Place, path: str, read: Read) -> bytes:
    """The content of the file that `place` names; empty, with a problem recorded, when it cannot be read."""
    try:
        return read(path)
    except (OSError, ValueError) as error:
        place.refuse(f"{path} cannot be read: {why_unreadable(error)}")
        return b""
