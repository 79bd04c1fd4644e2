"""The identity of a volume's data: generations, the markers that nodes keep on disk, and what nodes report of them.

The store can be wrong about where data is: it may come from a backup, and a hostname may belong to a new disk. So each directory
of a volume carries a marker that says what it holds. `docs/design/volumes.md` has the rules.

The transfer process imports this module, so it must stay free of heavy imports.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from attrs import frozen

from swarm.model.ids import NEVER, Instant, NodeId

HISTORY_MAX = 32
"""Entries in each of a generation's two histories. Older data cannot be proved obsolete, so it is kept."""


@frozen(weakref_slot=False)
class Generation:
    """A period during which one directory is the primary of a volume. Compare with a PostgreSQL timeline."""

    volume_id: str
    """Random, assigned at first use and shared by all generations. Replicas of a service that began on separate empty volumes
    of one name have separate ids."""
    number: int
    """1 and up, for display. Two diverged generations may have the same number."""
    token: str
    """Random; identifies the generation."""
    ancestors: tuple[str, ...] = ()
    """Tokens of the generations that this one has replaced, newest first."""
    includes: tuple[str, ...] = ()
    """Tokens of generations, and ids of snapshots, whose every write was carried over into this generation. After a failover,
    the lost primary is an ancestor but is not included."""

    def descends_from(self, other: Generation) -> bool:
        """Return whether this generation has replaced `other`, directly or through others."""
        return other.token in self.ancestors

    def has_all_writes_of(self, other: Generation | None, snapshot: str = "") -> bool:
        """Return whether this generation's primary holds every write of `other`, or at least of that snapshot of it."""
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
        return Generation(token, 1, token, includes=_limit_history(includes))
    ancestors = [parent.token for parent in parents] + [old for parent in parents for old in parent.ancestors]
    number = max(parent.number for parent in parents) + 1
    return Generation(parents[0].volume_id, number, token, _limit_history(ancestors), _limit_history(includes))


def _limit_history(entries: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(entries))[:HISTORY_MAX]


class DirectoryRole(StrEnum):
    """The role of a volume's directory. The first four are stored in markers; the others are only reported."""

    PRIMARY = "primary"
    """Tasks may use it. A node writes this role only for a generation that the store has committed."""
    REPLICA = "replica"
    """A complete, flushed snapshot of a primary."""
    INCOMING = "incoming"
    """Complete data that a move or failover has put in place, and that is not the primary yet."""
    SUPERSEDED = "superseded"
    """A former primary, or any data that was set aside."""
    UNMARKED = "unmarked"
    """The engine has the volume, but it has no marker: an earlier release or a user created it."""
    OPAQUE = "opaque"
    """The engine has the volume, but the daemon cannot mark it: it is not root, or the volume has a driver or options."""
    UNREADABLE = "unreadable"
    """Reading the volume's folder has failed. The store keeps the generation that the node reported before."""


@frozen(weakref_slot=False)
class Marker:
    """The identity of a directory's data. It is flushed to the node's disk before the store hears of it."""

    role: DirectoryRole
    generation: Generation | None = None
    """The generation whose primary wrote the data, also for REPLICA and INCOMING. None for data of an earlier release."""
    successor: str = ""
    """For INCOMING, and for the SUPERSEDED source of a move: the token of the generation that the move or failover begins."""
    snapshot: str = ""
    """The id of the snapshot, if the data came from one."""
    snapshot_at: Instant = NEVER
    """When that snapshot was taken, by the clock of the node that holds it."""


@frozen(weakref_slot=False)
class Directory:
    """One directory of a volume on a node, as the node reports it."""

    volume: str
    marker: Marker
    set_aside_as: str = ""
    """The engine volume that holds the data, such as `pgdata.lost-2026-12-24`. Empty if it is in the volume itself."""
    is_empty: bool = False
    size_bytes: int = 0
    written_at: Instant = NEVER
    """The newest modification time of its files. Both measurements are NEVER or 0 when they were not taken: the data that tasks
    mount is measured only on request, because it changes all the time."""
    node_id: NodeId = NodeId("")
    """Set by the leader from the caller's certificate."""

    @property
    def is_mounted_path(self) -> bool:
        """Whether this is the directory that a container gets when it mounts the volume."""
        return not self.set_aside_as and self.marker.role is not DirectoryRole.REPLICA

    @property
    def location(self) -> str:
        """Identifies the directory among those of its volume on its node. Empty for the mounted path."""
        return "" if self.is_mounted_path else self.set_aside_as or self.marker.snapshot

    @property
    def token(self) -> str:
        """The token of the marker's generation; empty if it has none."""
        return "" if self.marker.generation is None else self.marker.generation.token


class PromotionSource(StrEnum):
    """Where a node finds the data of a new primary."""

    NEW = "new"
    """First use on this node: unmarked data if there is any, otherwise an empty directory. Never displaces a primary."""
    UNMARKED = "unmarked"
    """The mounted path, which must exist without a marker."""
    DIRECTORY = "directory"
    """The directory at `Promotion.location`, whose generation or successor must have `Promotion.token`."""
    EMPTY = "empty"
    """An empty directory. Whatever is in the way is set aside."""


@frozen(weakref_slot=False)
class Promotion:
    """The store has committed a new generation, and its node has yet to mark a directory as the primary."""

    source: PromotionSource
    location: str = ""
    token: str = ""
    error: str = ""
    """Why the node could not do it."""
