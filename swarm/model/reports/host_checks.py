"""Defines what nodes report about their hosts before a task is placed on them.

These classes are serialized as is, so new fields must be added at the end and have defaults.
"""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen
from swarm.model.specs import Port, ServiceSpec
from swarm.model.visibility import Shown

CHECKED_PATHS_MAX = 1000
"""The maximum number of paths in one request. Each costs a node one call to its engine."""
CREATION_TIMEOUT_S = 3.0
"""Seconds that a node gets to create the directories of one deploy."""


@frozen
class PathFacts:
    """The paths that a node's engine can and cannot mount. A path that is in neither field could not be checked."""

    present: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()


@frozen
class NewDirectory:
    """A missing source of a bind mount that a deploy creates."""

    path: str
    required_parents: tuple[str, ...] = ()
    """The parent directories that must not be created along with it, because other mounts expect data in them."""


@frozen
class PathLocation:
    """The nodes that have a path, by name. If both fields are empty, no node has it."""

    path: Shown[str]
    nodes: Shown[tuple[str, ...]] = ()
    unknown_nodes: Shown[tuple[str, ...]] = ()
    """The nodes that may have the path: those that are down, run an older version, or did not respond."""


@frozen
class PathLocations:
    """Whether a user may create bind mounts, and where their sources are."""

    may_bind: Shown[bool]
    locations: Shown[tuple[PathLocation, ...]] = ()
    """One entry for each path of the request, in order. Empty unless `may_bind` is set."""


@frozen
class TaskCheck:
    """A question to a node: would it reject a task of this service?"""

    spec: ServiceSpec
    checks_image: bool = True
    ports: tuple[Port, ...] = ()
    """The published ports that must be free."""
    volumes: tuple[str, ...] = ()
    """The external volumes that must exist."""
    written: tuple[str, ...] = ()
    """The volumes and directories to which no container outside the cluster may be writing."""
    reads_version: bool = False
    """Whether to report the image's major version of PostgreSQL, if the node has the image."""


class FindingKind(StrEnum):
    """The reasons why a node would reject a task."""

    IMAGE = "image"
    PORT = "port"
    PROJECT_PORT = "project-port"
    """A port that a container of the Docker Compose project with the stack's name holds."""
    VOLUME = "volume"
    SETTINGS = "settings"
    WRITER = "writer"
    POSTGRESQL_VERSION = "postgresql-version"
    """The answer to `TaskCheck.reads_version`, in `subject`. Only the leader can tell whether it is an obstacle."""


@frozen
class HostFinding:
    """One reason why a node would reject a task. A check that had no clear result produces none."""

    service: str
    kind: FindingKind
    subject: str = ""
    """The image, the volume, the directory, or the port as in `80/tcp`."""
    text: str = ""
    """The error of the engine or the registry, or the container that holds the port or writes to the data."""
    command: str = ""
    """The shell command that stops that container."""
    may_clear: bool = False
    """Whether the cause may be temporary."""


def compute_paths_timeout_s(count: int) -> float:
    """Return the seconds that a node gets to check this many paths. The remaining ones count as unknown."""
    return min(3.0 + count / 5, 10.0)
