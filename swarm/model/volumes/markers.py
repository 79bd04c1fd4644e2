"""Defines the types that identify a volume's data: generations, the markers that nodes keep on disk, and the nodes'
reports of those markers.

The store can be wrong about where data is: it may have been restored from a backup, and a hostname may now belong to a
new disk. Each directory of a volume therefore has a marker that records what it holds. The rules are in
`docs/design/volumes.md`.

The transfer process imports this module, so it must stay free of heavy imports.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant, NodeId
from swarm.model.visibility import Masked, Redacted, Shown

IMPORT_STAGING_PREFIX = "import-"
"""The prefix of an import's staging ID. A restore uses the ID of its operation."""
GENERATION_HISTORY_MAX = 32
"""The maximum number of entries in each of a generation's two histories, `ancestors` and `includes`.

Data that is older than these histories cannot be proven obsolete, so it is kept.
"""


@frozen(weakref_slot=False)
class Generation:
    """A period during which one directory is the primary of a volume, comparable to a PostgreSQL timeline."""

    volume_id: Shown[str]
    """A random ID that is assigned at first use and shared by all generations of the data.

    If a service's tasks started on separate empty volumes with the same name, each has its own ID.
    """
    number: Shown[int]
    """The generation's number, from 1, for display only. Two diverged generations may have the same number."""
    token: Shown[str]
    """A random token that identifies the generation."""
    ancestors: Shown[tuple[str, ...]] = ()
    """The tokens of the generations that this one has replaced, newest first."""
    includes: Shown[tuple[str, ...]] = ()
    """The generation tokens and snapshot IDs whose writes were all carried over into this generation.

    After a failover, the lost primary is an ancestor but is not included.
    """

    def descends_from(self, other: Generation) -> bool:
        """Return whether this generation has replaced `other`, directly or indirectly."""
        return other.token in self.ancestors

    def has_all_writes_of(self, other: Generation | None, snapshot: str = "") -> bool:
        """Return True if this generation's primary directory contains every write of the generation `other`. If
        `snapshot` is given, it is enough to contain the writes up to that snapshot.
        """
        if snapshot and snapshot in self.includes:
            return True
        return other is not None and (other.token == self.token or other.token in self.includes)


def start_generation(token: str) -> Generation:
    """Return the first generation of new data. Its token doubles as the volume id."""
    return Generation(token, 1, token)


def continue_generation(parent: Generation, token: str) -> Generation:
    """Return the successor of `parent` that starts with all of its data, as after a move."""
    return derive_generation(token, [parent], (parent.token, *parent.includes))


def derive_generation(token: str, replaced: Iterable[Generation], includes: Iterable[str]) -> Generation:
    """Return a generation that replaces all of `replaced`, and takes its volume id from the first of them."""
    parents = list(replaced)
    if not parents:
        return Generation(token, 1, token, includes=_truncate_generation_history(includes))
    ancestors = [parent.token for parent in parents] + [old for parent in parents for old in parent.ancestors]
    number = max(parent.number for parent in parents) + 1
    return Generation(
        parents[0].volume_id,
        number,
        token,
        _truncate_generation_history(ancestors),
        _truncate_generation_history(includes),
    )


def _truncate_generation_history(entries: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(entries))[:GENERATION_HISTORY_MAX]


class DirectoryRole(StrEnum):
    """The role of a volume's directory. PRIMARY, REPLICA, INCOMING and SUPERSEDED are stored in on-disk markers. The
    other roles appear only in nodes' reports.
    """

    PRIMARY = "primary"
    """The directory that tasks may use. A node writes this role only for a generation that the store has committed."""
    REPLICA = "replica"
    """A complete, flushed snapshot of a primary."""
    INCOMING = "incoming"
    """A directory with complete data from a move or failover, which has not been promoted to primary yet."""
    SUPERSEDED = "superseded"
    """A former primary, or any quarantined data."""
    UNMARKED = "unmarked"
    """The engine has the volume, but it has no marker: an earlier release or a user created it."""
    OPAQUE = "opaque"
    """The engine has the volume, but the daemon cannot write a marker for it. Either the daemon is not root, or the
    volume has a driver or options.
    """
    UNREADABLE = "unreadable"
    """The volume's directory could not be read. The store keeps the generation that the node reported earlier."""


@frozen(weakref_slot=False)
class VolumeMarker:
    """The on-disk record that identifies a directory's data. It is flushed to the node's disk before it is reported."""

    role: Shown[DirectoryRole]
    generation: Shown[Generation | None] = None
    """The generation whose primary wrote the data, even for REPLICA and INCOMING. None for data from an earlier release."""
    successor: Shown[str] = ""
    """The token of the generation that a move or failover starts. Set for INCOMING, and for the SUPERSEDED source of a
    move.
    """
    snapshot: Masked[str] = ""
    """The id of the snapshot, if the data came from one."""
    snapshot_at: Shown[Instant] = NEVER
    """The time at which the snapshot was taken, by the clock of the node that holds it."""


@frozen(weakref_slot=False)
class VolumeDirectory:
    """One directory of a volume on a node, as the node reports it."""

    volume: Shown[str]
    marker: Shown[VolumeMarker]
    set_aside_as: Shown[str] = ""
    """The Docker volume in which the data is quarantined, such as `pgdata.lost-2026-12-24`. Empty if it is not quarantined.
    """
    is_empty: Shown[bool] = False
    size_bytes: Shown[int] = 0
    written_at: Shown[Instant] = NEVER
    """The latest modification time of the directory's files.

    This field is `NEVER` and `size_bytes` is 0 if they were not measured. Data that tasks mount is measured only on
    request, because it changes constantly.
    """
    node_id: Shown[NodeId] = NodeId("")
    """The node that holds the directory. The leader sets it from the caller's certificate."""

    @property
    def is_mounted_path(self) -> bool:
        """Whether this is the directory that a container gets when it mounts the volume."""
        return not self.set_aside_as and self.marker.role is not DirectoryRole.REPLICA

    @property
    def location(self) -> str:
        """The name that distinguishes this directory from the volume's other directories on the same node. Empty for
        the directory that containers mount.
        """
        return "" if self.is_mounted_path else self.set_aside_as or self.marker.snapshot

    @property
    def token(self) -> str:
        """The token of the marker's generation; empty if it has none."""
        return "" if self.marker.generation is None else self.marker.generation.token


class PromotionSource(StrEnum):
    """The source from which a node takes the data of a new primary."""

    NEW = "new"
    """The volume is used on this node for the first time. Existing data without a marker is adopted; otherwise the
    directory starts empty. An existing primary is never replaced.
    """
    UNMARKED = "unmarked"
    """The directory that containers mount. It must already exist and must not have a marker."""
    DIRECTORY = "directory"
    """The directory at `VolumePromotion.location`. The token of its generation or of its successor must equal
    `VolumePromotion.token`.
    """
    EMPTY = "empty"
    """An empty directory. Any existing data in its place is quarantined."""
    STAGED = "staged"
    """The data of a restore or an import, which the node has staged under the ID in `VolumePromotion.location`. Any
    existing data in its place is quarantined.
    """


@frozen(weakref_slot=False)
class VolumePromotion:
    """A pending promotion: the store has committed a new generation, but its node has not yet marked a directory as
    primary.
    """

    source: Shown[PromotionSource]
    location: Shown[str] = ""
    token: Shown[str] = ""
    error: Redacted[str] = ""
    """The error that prevented the node from completing the promotion, if any."""
