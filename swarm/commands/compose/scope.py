"""Maps the names of networks, volumes, secrets and configs in a Compose file to their names in the cluster."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field

from swarm.classes import frozen
from swarm.commands.common.input import describe_read_error
from swarm.commands.compose.project_paths import ProjectPath
from swarm.commands.compose.source.env_files import VariableSources
from swarm.commands.compose.source.paths import FileReader, make_absolute
from swarm.commands.compose.values import ComposeValue
from swarm.model.specs import Mount
from swarm.model.states import FileKind

HOST_NETWORK = "host"
"""The name of the external network that stands for the host network, as in Docker."""
BRIDGE_NETWORK = "bridge"
"""The name of the external network that stands for the default bridge of the task's engine."""


def qualify_name(stack: str, key: str) -> str:
    """Return the cluster-wide name of a stack's service or network. Dots are not allowed and become underscores."""
    return f"{stack}_{key}".replace(".", "_")


@frozen
class ComposeScope:
    """The objects that the services of one file can refer to. Each mapping goes from a key in the file to the name in
    the cluster.
    """

    stack: str
    directory: str
    """The base directory for relative paths."""
    environment: Mapping[str, str]
    read: FileReader
    networks: Mapping[str, str]
    local_networks: Mapping[str, str]
    """The networks that exist on every host: a mapping from key to `HOST_NETWORK` or `BRIDGE_NETWORK`."""
    volumes: Mapping[str, Mount]
    """The mount for each volume key, without a target."""
    files: Mapping[tuple[FileKind, str], str]
    services: frozenset[str] = frozenset()
    """The keys of the services that are deployed."""
    left_out: frozenset[str] = frozenset()
    """The keys of the services that are skipped because none of their profiles is active."""
    containers: Mapping[str, str] = field(factory=dict)
    """A mapping from each `container_name` to the key of its service."""
    completed: frozenset[str] = frozenset()
    """The keys of the services that are deployed as jobs, because another service waits for them to complete."""
    path_aliases: Mapping[str, str] = field(factory=dict)
    """The keys of the absolute paths that stand for project paths."""
    paths: dict[str, ProjectPath] = field(factory=dict)
    """The project paths that the parser has seen so far, by key."""
    host_paths: dict[str, bool] = field(factory=dict, kw_only=True)
    """The absolute bind mount sources seen so far. The value is True if every mount of the source allows creating it."""
    variables: VariableSources = field(factory=VariableSources)

    def resolve_path(self, text: str) -> str:
        """Return the absolute form of a path in the file."""
        return make_absolute(text, self.directory, self.environment)


def read_file_content(element: ComposeValue, path: str, read_file: FileReader) -> bytes:
    """Read the file that `element` refers to. If that fails, record an error and return empty bytes."""
    try:
        return read_file(path)
    except (OSError, ValueError) as error:
        element.refuse(f"{path} cannot be read: {describe_read_error(error)}")
        return b""
