"""Answers whether the cluster can use a feature, from an index of the Raft members' protocol versions.

Only Raft members count, because only they apply the log or can lead. The leader refuses a new member that is older than
itself, so a node that merely wants to be a manager never lowers the cluster's level. For the same reason, a member that
has not described itself yet is not considered older.
"""

from __future__ import annotations

from swarm.model.features import VERSION
from swarm.model.ids import NodeId
from swarm.model.objects import Node


class VersionTable:
    """The Raft members that run an older protocol version than this release."""

    __slots__ = ("_level", "_older")

    def __init__(self) -> None:
        self._older: dict[NodeId, Node] = {}
        self._level = VERSION

    @property
    def level(self) -> int:
        """The cluster's feature level: the highest version that this release and every Raft member support."""
        return self._level

    def supports(self, feature: int) -> bool:
        """Return True if every Raft member supports a `Feature`, or a version computed in `versions.py`."""
        return feature <= self._level

    def list_older_managers(self, feature: int) -> list[str]:
        """Return the sorted hostnames of the Raft members that lack a feature, for use in messages."""
        return sorted(node.description.hostname for node in self._older.values() if node.description.version < feature)

    def put_node(self, before: Node | None, after: Node | None) -> None:
        """Update the index after a node has changed."""
        if before is not None:
            self._older.pop(before.id, None)
        if after is not None and after.manager and after.description.hostname and after.description.version < VERSION:
            self._older[after.id] = after
        self._level = min((node.description.version for node in self._older.values()), default=VERSION)
