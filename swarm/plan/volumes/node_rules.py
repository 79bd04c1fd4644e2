"""Defines the marker file format and the rules by which a node handles its volume directories. Pure.

Every rule serves one invariant: data is deleted only if it provably exists elsewhere. When in doubt, it is quarantined.
`ports/volumes/procedures.py` applies the rules. The transfer process imports this module, so it must have few
dependencies.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Any

from attrs import asdict

from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.model.volumes.markers import DirectoryRole, Generation, VolumeDirectory, VolumeMarker

MARKER_VERSION = 1
_STORED_ROLES = (DirectoryRole.PRIMARY, DirectoryRole.REPLICA, DirectoryRole.INCOMING, DirectoryRole.SUPERSEDED)
_QUARANTINE_NAME_PATTERN = re.compile(r"(.+)\.lost-\d{4}-\d\d-\d\d(?:-\d+)?")


@frozen
class StoredMarker:
    """The content of a marker file: the marker itself, plus fields that only this node needs."""

    marker: VolumeMarker
    origin: str = ""
    """The name of the original volume if this directory holds quarantined data, and otherwise an empty string."""
    sequence: int = 0
    """A counter that orders the replicas of one volume on this node. Timestamps cannot do that, because a clock may be
    set back.
    """
    is_protected: bool = False
    """Whether the directory may contain writes that are not reflected in its recorded generation. Protected data is
    never deleted automatically.
    """

    @property
    def token(self) -> str:
        """The token of the marker's generation; empty if it has none."""
        return "" if self.marker.generation is None else self.marker.generation.token


def decode_generation(fields: Mapping[str, Any] | None) -> Generation | None:
    """Build a generation from the JSON values of a marker file."""
    if fields is None:
        return None
    ancestors, includes = (tuple(map(str, fields[name])) for name in ("ancestors", "includes"))
    return Generation(str(fields["volume_id"]), int(fields["number"]), str(fields["token"]), ancestors, includes)


def encode_marker(stored_marker: StoredMarker) -> str:
    """Return the text of a marker file."""
    fields = asdict(stored_marker)
    return json.dumps({"version": MARKER_VERSION, **fields.pop("marker"), **fields}) + "\n"


def decode_marker(text: str) -> StoredMarker:
    """Parse a marker file. A corrupt file, or one of an unknown version, is treated as protected SUPERSEDED data."""
    try:
        fields = json.loads(text)
        role, generation = DirectoryRole(fields["role"]), decode_generation(fields["generation"])
        is_complete = generation is not None or role is not DirectoryRole.PRIMARY
        if fields["version"] == MARKER_VERSION and role in _STORED_ROLES and is_complete:
            snapshot_at = Instant(float(fields["snapshot_at"]))
            marker = VolumeMarker(role, generation, str(fields["successor"]), str(fields["snapshot"]), snapshot_at)
            return StoredMarker(marker, str(fields["origin"]), int(fields["sequence"]), bool(fields["is_protected"]))
    except (ValueError, KeyError, TypeError, OverflowError):
        pass
    return StoredMarker(VolumeMarker(DirectoryRole.SUPERSEDED), is_protected=True)


def parse_quarantine_name(volume: str) -> str:
    """Return the original volume name NAME from a quarantine name of the form `NAME.lost-DATE[-N]`, or an empty string
    if the name has another form.
    """
    match = _QUARANTINE_NAME_PATTERN.fullmatch(volume)
    return match[1] if match else ""


def format_day(now: Instant) -> str:
    """Format the UTC date for a `NAME.lost-DATE` volume name."""
    return f"{datetime.fromtimestamp(now, UTC):%Y-%m-%d}"


def check_start_without_leader(directories: Iterable[VolumeDirectory]) -> str:
    """Return the reason why a task must wait before using these directories, or an empty string if it may start.

    The node uses this local check when the leader's version is too old to perform volume admission.
    """
    for directory in directories:
        # The leftovers of an earlier release are SUPERSEDED too, but only a leader of that release knows whether to use
        # them.
        is_marked = directory.marker != VolumeMarker(DirectoryRole.SUPERSEDED)
        if (
            directory.is_mounted_path
            and is_marked
            and directory.marker.role in (DirectoryRole.SUPERSEDED, DirectoryRole.INCOMING)
        ):
            return (
                f"volume {directory.volume} is marked as {directory.marker.role.value} on this node, "
                "not as primary; upgrade the managers"
            )
    return ""


class DisplacedDataAction(Enum):
    """The action to take on the data at the mounted path when other data replaces it."""

    DELETE = auto()
    DELETE_IF_UNCHANGED = auto()
    """Delete the data unless it was modified after its marker was written; in that case quarantine it."""
    SET_ASIDE = auto()
    REFUSE = auto()


def choose_displaced_data_action(
    old_marker: StoredMarker | None, new_marker: VolumeMarker, *, is_empty: bool
) -> DisplacedDataAction:
    """Decide what to do with the existing data at a volume's mounted path when new data replaces it.

    `old_marker` is the marker of the existing data, and `new_marker` is the marker of the new data.
    """
    if old_marker is not None and old_marker.marker.role is DirectoryRole.PRIMARY:
        assert old_marker.marker.generation is not None, "a primary directory must have a generation"
        # Data without a generation cannot prove that it is the newer of the two.
        if new_marker.generation is None or is_same_or_newer_generation(
            old_marker.marker.generation, new_marker.generation.token
        ):
            return DisplacedDataAction.REFUSE
        return DisplacedDataAction.DELETE if is_empty else DisplacedDataAction.SET_ASIDE
    if is_empty:
        return DisplacedDataAction.DELETE
    if old_marker is None or old_marker.is_protected or not _are_writes_included(old_marker.marker, new_marker):
        return DisplacedDataAction.SET_ASIDE
    return DisplacedDataAction.DELETE_IF_UNCHANGED


def is_same_or_newer_generation(generation: Generation | None, token: str) -> bool:
    """Return whether `generation` is the generation identified by `token`, or has superseded that generation."""
    return generation is not None and (generation.token == token or token in generation.ancestors)


def _are_writes_included(old_marker: VolumeMarker, new_marker: VolumeMarker) -> bool:
    """Return whether the new data contains every write that the old data had when its marker was written.

    `old_marker` is the marker of a directory whose role is SUPERSEDED or INCOMING.
    """
    if (
        old_marker.role is DirectoryRole.INCOMING
        and not new_marker.snapshot
        and old_marker.successor
        and old_marker.successor == new_marker.successor
    ):
        return True  # the same move is repeating its final pass
    if new_marker.generation is None:
        return False
    if old_marker.role is DirectoryRole.SUPERSEDED and old_marker.successor in (
        new_marker.generation.token,
        *new_marker.generation.includes,
    ):
        return True  # the successor started from all of this data
    if (
        new_marker.snapshot
        and old_marker.generation is not None
        and old_marker.generation.token == new_marker.generation.token
    ):
        return False  # a snapshot lacks the later writes of its own generation
    return new_marker.generation.has_all_writes_of(old_marker.generation, old_marker.snapshot)


def matches_promotion(stored_marker: StoredMarker | None, token: str) -> bool:
    """Return whether the directory with the marker `stored_marker` is the directory that a promotion identifies by `token`.

    An empty token identifies data that has no generation.
    """
    if stored_marker is None:
        return not token
    return token == stored_marker.token or (bool(token) and token == stored_marker.marker.successor)


@frozen
class ReplicaRotation:
    """The snapshot ids of the replicas to delete or quarantine before a new replica is received."""

    deleted: tuple[str, ...]
    set_aside: tuple[str, ...]


def plan_replica_rotation(
    replicas: Sequence[StoredMarker], source: Generation | None, base: str, *, keeps_generations: bool
) -> ReplicaRotation:
    """Decide which of `replicas` (oldest first) to delete or quarantine to make room for a new replica of `source`.

    One existing replica is kept. This is `base` if it exists, because the store relies on it until the new replica is
    reported. Otherwise it is the newest replica whose writes are all contained in `source`.
    """

    def is_included(replica: StoredMarker) -> bool:
        if replica.is_protected:
            return False
        if source is not None and source.has_all_writes_of(replica.marker.generation, replica.marker.snapshot):
            return True
        # Without a generation, only the store's record of an earlier round connects the replica with the source.
        return replica.marker.generation is None and (bool(base) or not keeps_generations)

    included = [replica.marker.snapshot for replica in replicas if is_included(replica)]
    has_base = any(replica.marker.snapshot == base for replica in replicas)
    previous = base if has_base else next(reversed(included), "")
    deleted, set_aside = list[str](), list[str]()
    for index, replica in enumerate(replicas):
        if replica.marker.snapshot == previous:
            continue
        # The newest replica of each generation is kept, quarantined or included in the source, so it covers the older ones.
        has_newer = bool(replica.token) and any(newer.token == replica.token for newer in replicas[index + 1 :])
        (deleted if has_newer or is_included(replica) else set_aside).append(replica.marker.snapshot)
    return ReplicaRotation(tuple(deleted), tuple(set_aside))


def find_obsolete_replicas(replicas: Sequence[StoredMarker], snapshot: str) -> list[str]:
    """Return the snapshot IDs of the replicas that the replica `snapshot` makes obsolete, because it contains all of
    their writes. `replicas` must be ordered oldest first.
    """
    index = [replica.marker.snapshot for replica in replicas].index(snapshot)
    chosen = replicas[index].marker.generation
    return [
        older.marker.snapshot
        for older in replicas[:index]
        if not older.is_protected
        and (
            # Rotation leaves a replica without a generation only as the predecessor of the next one.
            older.marker.generation is None
            or (chosen is not None and chosen.has_all_writes_of(older.marker.generation, older.marker.snapshot))
        )
    ]
