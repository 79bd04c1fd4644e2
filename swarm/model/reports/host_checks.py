"""Defines what nodes report about their hosts before a task is placed on them.

These classes are serialized as is, so new fields must be added at the end and have defaults.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.visibility import Shown

CHECKED_PATHS_MAX = 1000
"""The maximum number of paths in one request. Each costs a node one call to its engine."""


@frozen
class PathFacts:
    """The paths that a node's engine can and cannot mount. A path that is in neither field could not be checked."""

    present: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()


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
