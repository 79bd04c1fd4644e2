"""A node's operations on its volume directories, ordered so that a crash after any step is safe.

Procedures use only the primitives of `VolumeStorage`, so the simulator runs them unchanged. Each is idempotent. They
raise `VolumeError` or `OSError`. The decisions are in `plan/volumes/node_rules.py`; `docs/design/volumes.md` describes
the protocol.

A directory and its marker are two files and cannot change atomically. Instead, a marker without its directory is
ignored: a directory gets its marker first and its name second, and loses its name first and its marker second. So no
crash leaves data under the marker of other data.

A move calls `check_send_source`, `check_move_target`, `start_final_pass`, `finish_final_pass`, `install_moved_data`,
`supersede`, `promote` and `clean_up_move`. A replication round calls `check_send_source` and `finish_replica`. An empty
`successor` means that the leader does not track generations: no marker is written, and the notes of earlier releases
apply.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from attrs import define, evolve, field

from swarm.model.ids import NEVER, Instant
from swarm.model.volumes.markers import (
    DirectoryRole,
    Generation,
    PromotionSource,
    VolumeDirectory,
    VolumeMarker,
    VolumePromotion,
)
from swarm.plan.volumes import node_rules as rules
from swarm.plan.volumes.node_rules import DisplacedDataAction, StoredMarker
from swarm.ports.volumes.storage import (
    DATA,
    INCOMING,
    PARTIAL_REPLICA,
    PARTIAL_STAGING_PREFIX,
    REPLACED,
    REPLICA_PREFIX,
    STAGED_PREFIX,
    DirectoryMeasurement,
    EngineVolume,
    ReplicaGone,
    VolumeError,
    VolumeInUse,
    VolumeStorage,
)

REPLACEABLE_NOTE = "_replaceable"
"""The name of the note (metadata file) that allows unmarked data to be replaced. An empty note allows any move to do
so; otherwise the note holds the transfer token of the only move that may.
"""
_LAST_PASS_NOTE = "_last-pass"
"""The name of the note (metadata file) whose timestamp is the start of the latest final copy pass from this volume."""
_INSTALLED_SNAPSHOT_PREFIX = "_used-"
"""The name prefix of an empty directory that records, in the absence of a marker, that a snapshot has become `_data`."""
_INTERRUPTED_QUARANTINE_DIR = "_aside"
"""The directory in which an earlier release kept data while quarantining it."""
_PRIVATE_COPY_DIR = "_private"
_SPARE_DIR = "_spare"
"""The name of an empty directory that the engine has created. It has the correct owner even if the engine remaps user ids."""
_TRASH_PREFIX = "_trash"
QUARANTINE_NAMES_MAX = 100


def get_marker_name(directory: str) -> str:
    """Return the name of the note that holds a directory's marker."""
    return f"_marker{directory}.json"


@define
class ScanCache:
    """A cache of directory scan results, keyed by volume and directory. Each result is valid until its stamp changes.

    Scans in several threads may share one cache.
    """

    measurements: dict[tuple[str, str], tuple[object, DirectoryMeasurement]] = field(factory=dict)
    writes: dict[str, tuple[int, bool]] = field(factory=dict)
    """For each volume, the time of its `_replaceable` note (a metadata file), and whether `_data` was modified after
    that time.
    """

    def invalidate_unmodified(self, volumes: Collection[str] | None = None) -> None:
        """Drop the cached results that say a volume was not modified. The next scan then checks again for writes to
        data that an earlier release left behind.
        """
        for volume, (_, is_written) in list(self.writes.items()):
            if not is_written and (volumes is None or volume in volumes):
                self.writes.pop(volume, None)


def scan(
    storage: VolumeStorage,
    cache: ScanCache | None = None,
    volumes: Collection[str] | None = None,
    volumes_to_measure: Collection[str] = (),
    *,
    is_quick: bool = False,
) -> tuple[VolumeDirectory, ...]:
    """Return the directories of `volumes`, or of all named volumes, in a stable order. The scan does not modify anything.

    Directory sizes are always measured for the volumes in `volumes_to_measure`. If a cache is given, all other
    directories are measured too, once per marker, unless they are PRIMARY or UNMARKED. With `is_quick`, measurements
    that are not in the cache are skipped.

    When all volumes are scanned, a volume that cannot be read is reported as UNREADABLE, so that it does not block the
    scan of the remaining volumes.
    """
    results: list[VolumeDirectory] = []
    listed = sorted(storage.list_volumes(), key=lambda volume: volume.name)
    for engine_volume in listed:
        if (
            volumes is not None
            and engine_volume.name not in volumes
            and rules.parse_quarantine_name(engine_volume.name) not in volumes
        ):
            continue
        if engine_volume.is_opaque:
            if volumes is not None or not engine_volume.is_anonymous:
                results.append(VolumeDirectory(engine_volume.name, VolumeMarker(DirectoryRole.OPAQUE)))
            continue
        folder = _VolumeFolder(storage, engine_volume.name)
        try:
            if engine_volume.is_anonymous and volumes is None and not _has_marked_data(storage, engine_volume):
                continue
            with storage.lock(engine_volume.name):
                directories = folder.scan(cache)
            # Not under the lock: walking a large tree would hold up moves and task starts.
            results += [
                folder.measure(directory, cache, is_requested=directory.volume in volumes_to_measure, is_quick=is_quick)
                for directory in directories
            ]
        except FileNotFoundError:
            if storage.find_volume(engine_volume.name) is not None:
                raise
        except OSError:
            if volumes is not None:
                raise
            origin = rules.parse_quarantine_name(engine_volume.name)
            results.append(
                VolumeDirectory(
                    origin or engine_volume.name,
                    VolumeMarker(DirectoryRole.UNREADABLE),
                    engine_volume.name if origin else "",
                )
            )
    if cache is not None and volumes is None:
        live_keys = {
            (directory.set_aside_as or directory.volume, _get_directory_name(directory)) for directory in results
        }
        cache.measurements = {key: entry for key, entry in list(cache.measurements.items()) if key in live_keys}
        cache.writes = {volume: entry for volume, entry in list(cache.writes.items()) if (volume, DATA) in live_keys}
    return tuple(directory for directory in results if volumes is None or directory.volume in volumes)


def check_send_source(storage: VolumeStorage, volume: str, generation: Generation | None, successor: str = "") -> None:
    """Raise `VolumeError` unless the volume may be sent to another node.

    The volume must be the primary of `generation`. If `generation` is None, the volume must be either unmarked or a
    primary.
    """
    folder = _open_volume_folder(storage, volume)
    if folder is None or not folder.has(DATA):
        raise VolumeError(f"volume {volume} does not exist on the source node")
    stored = folder.read_marker(DATA)
    if stored is None:
        if generation is not None:
            raise VolumeError(
                f"volume {volume} was deleted and recreated on the source node: its generation marker is missing"
            )
        return
    # A target that has restarted may repeat the final pass after the source was superseded.
    is_repeated = (
        bool(successor) and stored.marker.role is DirectoryRole.SUPERSEDED and stored.marker.successor == successor
    )
    if stored.marker.role is not DirectoryRole.PRIMARY and not is_repeated:
        raise VolumeError(f"volume {volume} is marked as {stored.marker.role.value} on the source node, not as primary")
    if generation is not None and stored.token != generation.token:
        raise VolumeError(
            f"the data of volume {volume} on the source node is not the generation that the managers expect"
        )


def start_final_pass(storage: VolumeStorage, volume: str) -> None:
    """On the source node, record when the final copy pass starts. `supersede` uses this time to detect writes that the
    pass may have missed.
    """
    _require_volume_folder(storage, volume).check_not_in_use()
    # A full disk is a common reason to move, so it must not fail here. If the leader needs the note, `supersede`
    # reports it.
    with suppress(OSError):
        storage.write_note(volume, _LAST_PASS_NOTE, "")


def finish_final_pass(storage: VolumeStorage, volume: str) -> None:
    """On the source node of a move, allow a later move to replace the volume's data, provided that the data is not
    modified again. If the data has a marker, the marker takes precedence over this permission.
    """
    with suppress(OSError):
        allow_replacement(storage, volume)


def allow_replacement(storage: VolumeStorage, volume: str, transfer_token: str = "") -> None:
    """Allow a volume move to replace the volume's unmarked data, as long as the data is not modified. If
    `transfer_token` is given, only the move with that token is allowed to do so.
    """
    _VolumeFolder(storage, volume).delete_all(_INSTALLED_SNAPSHOT_PREFIX)
    storage.write_note(volume, REPLACEABLE_NOTE, transfer_token)


def check_move_target(
    storage: VolumeStorage, volume: str, generation: Generation | None, successor: str, transfer_token: str
) -> None:
    """Raise `VolumeError` if `install_moved_data` would reject this move. Checking in advance avoids stopping the
    service for a move that would fail.
    """
    folder = _require_volume_folder(storage, volume)
    with storage.lock(volume):
        folder.repair()
        folder.decide_displacement_for_move(VolumeMarker(DirectoryRole.INCOMING, generation, successor), transfer_token)


def install_moved_data(
    storage: VolumeStorage,
    volume: str,
    generation: Generation | None,
    successor: str,
    transfer_token: str,
    quarantine_date: str,
) -> None:
    """Replace the volume's data directory with the `INCOMING` directory, which must be complete and flushed.
    `generation` is the generation of the volume on the source node.
    """
    folder, marker = (
        _require_volume_folder(storage, volume),
        VolumeMarker(DirectoryRole.INCOMING, generation, successor),
    )
    with storage.lock(volume):
        folder.repair()
        if not folder.has(INCOMING):
            raise VolumeError(f"volume {volume} was deleted on this node during the move")
        if (
            folder.resolve_displacement(folder.decide_displacement_for_move(marker, transfer_token))
            is DisplacedDataAction.SET_ASIDE
        ):
            folder.quarantine(DATA, f"{volume}.lost-{quarantine_date}")
        if not successor:
            # The note comes first, so that this move can be repeated after a crash.
            allow_replacement(storage, volume, transfer_token)
        folder.swap_in_move(StoredMarker(marker) if successor else None)


def repair(storage: VolumeStorage, volume: str) -> None:
    """Restore a volume's `_data` directory if a crash has left it without one."""
    folder = _require_volume_folder(storage, volume)
    with storage.lock(volume):
        folder.repair()


def clean_up_move(storage: VolumeStorage, volume: str) -> None:
    """Delete the leftovers of moves next to the mounted path."""
    if (folder := _open_volume_folder(storage, volume)) is None:
        return
    with storage.lock(volume):
        if folder.has(REPLACED):
            folder.repair()
        storage.delete_note(volume, get_marker_name(REPLACED))
    storage.delete(volume, INCOMING)
    storage.delete(volume, REPLACED)


def supersede(storage: VolumeStorage, volume: str, token: str, successor: str) -> None:
    """Mark the source of a move SUPERSEDED, provided that the final copy pass has transferred every write."""
    folder = _require_volume_folder(storage, volume)
    with storage.lock(volume):
        stored = folder.read_marker(DATA)
        if not folder.has(DATA) or token != ("" if stored is None else stored.token):
            raise VolumeError(
                f"the data of volume {volume} on the source node is not the generation that the managers expect"
            )
        if stored is not None and stored.marker.role is not DirectoryRole.PRIMARY:
            if stored.marker.role is DirectoryRole.SUPERSEDED and stored.marker.successor == successor:
                return
            raise VolumeError(
                f"volume {volume} is marked as {stored.marker.role.value} on the source node, not as primary"
            )
        folder.check_not_in_use()
        last_pass = storage.read_note(volume, _LAST_PASS_NOTE)
        if last_pass is None:
            raise VolumeError(
                f"the final copy pass of volume {volume} was not recorded; the source node's disk may be full"
            )
        # The marker's time becomes the baseline for later writes, so earlier ones must be found now.
        if storage.is_written_since(volume, DATA, last_pass.written_at_ns):
            raise VolumeError(f"volume {volume} was written to after the final copy pass")
        generation = None if stored is None else stored.marker.generation
        folder.write_marker(DATA, StoredMarker(VolumeMarker(DirectoryRole.SUPERSEDED, generation, successor)))


def finish_replica(
    storage: VolumeStorage,
    volume: str,
    snapshot: str,
    generation: Generation | None,
    *,
    base: str,
    quarantine_date: str,
    snapshot_at: Instant = NEVER,
    keeps_generations: bool = True,
) -> None:
    """Turn the fully received `PARTIAL_REPLICA` directory into a replica of the source's `generation`, then rotate the
    older replicas.
    """
    folder = _require_volume_folder(storage, volume)
    # The name promises a complete replica, and nothing has synced the hard links to the previous one.
    storage.flush(volume)
    with storage.lock(volume):
        older = [replica for replica in folder.list_replicas() if replica.marker.snapshot != snapshot]
        rotation = rules.plan_replica_rotation(older, generation, base, keeps_generations=keeps_generations)
        # Quarantine before the new replica gets its name, or a later round would mistake one without a generation for
        # its predecessor.
        for old in rotation.set_aside:
            folder.quarantine(REPLICA_PREFIX + old, f"{volume}.lost-{quarantine_date}")
        marker = VolumeMarker(DirectoryRole.REPLICA, generation, snapshot=snapshot, snapshot_at=snapshot_at)
        stored = StoredMarker(marker, sequence=1 + max((replica.sequence for replica in older), default=0))
        # A round is repeated as a whole if another volume of its group did not finish.
        folder.move_to_trash(REPLICA_PREFIX + snapshot)
        folder.move(PARTIAL_REPLICA, folder, REPLICA_PREFIX + snapshot, stored if keeps_generations else None)
        for old in rotation.deleted:
            folder.move_to_trash(REPLICA_PREFIX + old)
    folder.delete_all(_TRASH_PREFIX)


def free_replica_space(
    storage: VolumeStorage, volume: str, generation: Generation | None, *, base: str, keeps_generations: bool = True
) -> bool:
    """Free disk space by deleting the old replicas that `finish_replica` would delete later. Return True if any were
    deleted.
    """
    folder = _require_volume_folder(storage, volume)
    with storage.lock(volume):
        rotation = rules.plan_replica_rotation(
            folder.list_replicas(), generation, base, keeps_generations=keeps_generations
        )
        for old in rotation.deleted:
            folder.move_to_trash(REPLICA_PREFIX + old)
    folder.delete_all(_TRASH_PREFIX)
    return bool(rotation.deleted)


def list_replicas(storage: VolumeStorage, volume: str) -> list[VolumeMarker]:
    """Return the markers of a volume's replicas, oldest first."""
    if (folder := _open_volume_folder(storage, volume)) is None:
        return []
    with storage.lock(volume):
        return [replica.marker for replica in folder.list_replicas()]


def install_replicas(
    storage: VolumeStorage, volumes: Sequence[str], snapshot: str, quarantine_date: str, successors: Sequence[str] = ()
) -> None:
    """Replace each volume's data directory with its replica of `snapshot`, and mark the directory INCOMING. All volumes
    are checked first, and nothing changes if any volume fails the check.
    """
    pending: list[tuple[_VolumeFolder, str]] = []
    for volume, successor in zip(volumes, successors or [""] * len(volumes), strict=True):
        if (folder := _open_volume_folder(storage, volume)) is None:
            raise _make_replica_gone_error(volume)
        with storage.lock(volume):
            if folder.check_replica_install(snapshot, successor):
                pending.append((folder, successor))
    # All volumes have passed the check. Check again, because the lock was released in between.
    for folder, successor in pending:
        with storage.lock(folder.volume):
            if folder.check_replica_install(snapshot, successor):
                folder.install_replica(snapshot, successor, quarantine_date)


def quarantine_volume(storage: VolumeStorage, volume: str, name: str, token: str = "") -> str:
    """Move the volume's data to a new volume named `name` or `name-N`, provided that the data's generation has the
    token `token`.

    Return the name of the volume that now has the data, or an empty string if there was no data.
    """
    if (folder := _open_volume_folder(storage, volume)) is None:
        return ""
    with storage.lock(volume):
        folder.repair()
        stored = folder.read_marker(DATA)
        is_match = not token if stored is None else bool(token) and stored.token == token
        if is_match:
            folder.check_not_in_use()
            if storage.is_empty(volume, DATA):
                storage.delete_note(volume, get_marker_name(DATA))
            else:
                name = folder.quarantine(DATA, name)
                folder.create_data()
                return name
    # The request may be a retry whose first reply was lost.
    earlier = [
        directory.set_aside_as
        for directory in scan(storage, volumes=[volume])
        if directory.set_aside_as and directory.token == token
    ]
    return earlier[-1] if token and earlier else ""


def promote(
    storage: VolumeStorage,
    volume: str,
    generation: Generation,
    promotion: VolumePromotion,
    labels: Mapping[str, str],
    quarantine_date: str,
) -> None:
    """Make one of the volume's directories the primary directory of `generation`. The generation must already be
    committed to the store.
    """
    directories = scan(storage, volumes=[volume])
    if any(
        rules.is_same_or_newer_generation(directory.marker.generation, generation.token) for directory in directories
    ):
        return
    chosen = next((directory for directory in directories if directory.location == promotion.location), None)
    is_existing = promotion.source in (PromotionSource.UNMARKED, PromotionSource.DIRECTORY)
    if is_existing and chosen is None:
        raise VolumeError(f"{_describe_directory(volume, promotion.location)} is not on this node")
    is_staged = promotion.source is PromotionSource.STAGED
    if not is_staged and (not is_existing or promotion.location):
        engine_volume = storage.find_volume(volume) or storage.create_volume(volume, labels)
        if engine_volume.is_opaque and (
            promotion.source is PromotionSource.NEW or (not is_existing and chosen is None)
        ):
            return
    folder, primary = (
        _require_volume_folder(storage, volume),
        StoredMarker(VolumeMarker(DirectoryRole.PRIMARY, generation)),
    )
    with storage.lock(volume):
        stored = folder.read_marker(DATA)
        # The start gate and the leader's request may promote concurrently, so check again under the lock.
        if stored is not None and rules.is_same_or_newer_generation(stored.marker.generation, generation.token):
            return
        if is_staged:
            folder.promote_staged(STAGED_PREFIX + promotion.location, primary, quarantine_date)
        elif not is_existing:
            folder.promote_fresh(primary, quarantine_date, adopt_existing=promotion.source is PromotionSource.NEW)
        elif promotion.location:
            assert chosen is not None, "the directory to promote must exist"
            folder.promote_directory(chosen, promotion.token, primary, quarantine_date)
        else:
            is_unmarked = promotion.source is PromotionSource.UNMARKED
            if not (stored is None if is_unmarked else rules.matches_promotion(stored, promotion.token)):
                raise _make_mismatch_error(volume, "")
            if not folder.has(DATA):
                raise VolumeError(f"volume {volume} is not on this node")
            folder.mark_data(primary)


def delete(storage: VolumeStorage, volume: str, location: str, token: str, *, is_forced: bool = False) -> None:
    """Delete one directory of a volume, provided that the directory's generation has the token `token`. Succeed if the
    directory no longer exists.
    """
    chosen = next((directory for directory in scan(storage, volumes=[volume]) if directory.location == location), None)
    if chosen is None:
        return
    folder, name = _require_volume_folder(storage, chosen.set_aside_as or volume), _get_directory_name(chosen)
    with storage.lock(folder.volume):
        stored = folder.read_marker(name)
        if token != ("" if stored is None else stored.token):
            raise _make_mismatch_error(volume, location)
        if name == DATA:
            folder.check_not_in_use()
            if not is_forced and (reason := folder.explain_why_force_is_required()):
                raise VolumeError(
                    f"{_describe_directory(volume, location)} {reason}, so it can be deleted only by force"
                )
        folder.move_to_trash(name)
        if name == DATA:
            folder.create_data()
    folder.delete_all(_TRASH_PREFIX)
    if name == DATA:
        with storage.lock(folder.volume):
            folder.remove_if_vacant()


def check_modifiable(storage: VolumeStorage, volume: str) -> None:
    """Raise `VolumeError` unless the engine has the volume and this process can change its files."""
    _require_volume_folder(storage, volume)


def remove_if_vacant(storage: VolumeStorage, volume: str) -> None:
    """Remove a volume from the engine if it holds no data at all and no container uses it."""
    folder = _require_volume_folder(storage, volume)
    with storage.lock(volume):
        folder.remove_if_vacant()


def _open_volume_folder(storage: VolumeStorage, volume: str) -> _VolumeFolder | None:
    engine_volume = storage.find_volume(volume)
    if engine_volume is not None and engine_volume.is_opaque:
        raise VolumeError(
            f"this daemon cannot change the files of volume {volume}: the daemon must run as root on the engine's "
            "host, and the volume must have no driver or options"
        )
    return None if engine_volume is None else _VolumeFolder(storage, volume)


def _require_volume_folder(storage: VolumeStorage, volume: str) -> _VolumeFolder:
    if (folder := _open_volume_folder(storage, volume)) is None:
        raise VolumeError(f"volume {volume} is not on this node")
    return folder


def _has_marked_data(storage: VolumeStorage, volume: EngineVolume) -> bool:
    """Return True if the volume's `_data` directory has a marker. Even an anonymous volume can have a marker, because a
    service may refer to it by its generated name.
    """
    return storage.read_note(volume.name, get_marker_name(DATA)) is not None


def _get_directory_name(directory: VolumeDirectory) -> str:
    return REPLICA_PREFIX + directory.marker.snapshot if directory.marker.role is DirectoryRole.REPLICA else DATA


def _describe_directory(volume: str, location: str) -> str:
    return f"directory {location} of volume {volume}" if location else f"volume {volume}"


def _make_mismatch_error(volume: str, location: str) -> VolumeError:
    return VolumeError(
        f"the data in {_describe_directory(volume, location)} on this node is not what the managers expect"
    )


def _make_replica_gone_error(volume: str) -> ReplicaGone:
    return ReplicaGone(f"the replica of volume {volume} no longer exists: it has been deleted")


class _VolumeFolder:
    """The low-level steps on one engine volume that the procedures share. The caller must hold the volume's lock."""

    def __init__(self, storage: VolumeStorage, volume: str) -> None:
        self._storage = storage
        self.volume = volume

    def has(self, name: str) -> bool:
        return name in self._storage.list_names(self.volume)

    def read_marker(self, name: str) -> StoredMarker | None:
        """Return a directory's marker; None if it has none, or does not exist."""
        note = self._storage.read_note(self.volume, get_marker_name(name))
        return rules.decode_marker(note.text) if note is not None and self.has(name) else None

    def read_replica(self, name: str) -> StoredMarker:
        """Return a replica's marker. If an earlier release wrote the replica without a marker, build a marker from the
        directory's name.
        """
        stored = self.read_marker(name) or StoredMarker(VolumeMarker(DirectoryRole.REPLICA))
        marker = evolve(stored.marker, role=DirectoryRole.REPLICA, snapshot=name.removeprefix(REPLICA_PREFIX))
        return evolve(stored, marker=marker)

    def list_replicas(self) -> list[StoredMarker]:
        """Return the markers of the replicas, oldest first."""
        names = sorted(name for name in self._storage.list_names(self.volume) if name.startswith(REPLICA_PREFIX))
        names.sort(key=lambda name: self._storage.read_rename_time_ns(self.volume, name))
        return sorted(map(self.read_replica, names), key=lambda replica: replica.sequence)

    def scan(self, cache: ScanCache | None) -> list[VolumeDirectory]:
        """Return the mounted path, if it exists, and the replicas."""
        directories = [self._scan_data(cache)] if self.has(DATA) else []
        for replica in self.list_replicas():
            is_empty = self._storage.is_empty(self.volume, REPLICA_PREFIX + replica.marker.snapshot)
            directories.append(VolumeDirectory(self.volume, replica.marker, is_empty=is_empty))
        return directories

    def _scan_data(self, cache: ScanCache | None) -> VolumeDirectory:
        stored, is_empty = self.read_marker(DATA), self._storage.is_empty(self.volume, DATA)
        if origin := self._find_quarantine_origin():
            marker = VolumeMarker(DirectoryRole.SUPERSEDED) if stored is None else stored.marker
            return VolumeDirectory(origin, marker, self.volume, is_empty)
        if stored is not None:
            return VolumeDirectory(self.volume, stored.marker, is_empty=is_empty)
        role = DirectoryRole.SUPERSEDED if self._is_replaceable(cache) else DirectoryRole.UNMARKED
        return VolumeDirectory(self.volume, VolumeMarker(role), is_empty=is_empty)

    def _find_quarantine_origin(self) -> str:
        """Return the name of the volume from which `_data` was quarantined, or an empty string if it is this volume's
        own data.
        """
        stored, origin_from_name = self.read_marker(DATA), rules.parse_quarantine_name(self.volume)
        if stored is None:
            return origin_from_name if origin_from_name and not self._storage.is_empty(self.volume, DATA) else ""
        return stored.origin or (origin_from_name if stored.is_protected and not stored.token else "")

    def _is_replaceable(self, cache: ScanCache | None = None, transfer_token: str = "") -> bool:
        """Return True if a note (a metadata file) allows a volume move to replace `_data`, and `_data` has not been
        modified since the note was written.
        """
        note = self._storage.read_note(self.volume, REPLACEABLE_NOTE)
        if note is None or note.text not in ("", transfer_token):
            return False
        writes = {} if cache is None else cache.writes
        entry = writes.get(self.volume)
        if entry is None or entry[0] != note.written_at_ns:
            is_written = self._storage.is_written_since(self.volume, DATA, note.written_at_ns)
            entry = writes[self.volume] = note.written_at_ns, is_written
        return not entry[1]

    def measure(
        self, directory: VolumeDirectory, cache: ScanCache | None, *, is_requested: bool, is_quick: bool
    ) -> VolumeDirectory:
        """Return the directory record with its size and last write time filled in, if `scan` needs those values."""
        name, measurements = _get_directory_name(directory), {} if cache is None else cache.measurements
        is_live = directory.marker.role in (DirectoryRole.PRIMARY, DirectoryRole.UNMARKED)
        if not is_requested and (cache is None or is_live):
            measurements.pop((self.volume, name), None)  # the next request must measure again
            return directory
        stamp = directory, self._storage.read_note(self.volume, get_marker_name(name))
        entry = measurements.get((self.volume, name))
        if entry is None or entry[0] != stamp:
            if is_quick:
                return directory
            try:
                entry = measurements[self.volume, name] = stamp, self._storage.measure(self.volume, name)
            except OSError:
                return directory  # it was moved or deleted just now, or has a file that this process cannot read
        return evolve(directory, size_bytes=entry[1].size_bytes, written_at=entry[1].written_at)

    def _is_written_after_marker(self) -> bool:
        note = self._storage.read_note(self.volume, get_marker_name(DATA))
        return note is not None and self._storage.is_written_since(self.volume, DATA, note.written_at_ns)

    def check_not_in_use(self) -> None:
        if consumers := self._storage.list_consumers(self.volume):
            raise VolumeInUse(f"volume {self.volume} is still used by {', '.join(consumers)}")

    def explain_why_force_is_required(self) -> str:
        """Return the reason why `_data` can be deleted only with force, or an empty string if force is not needed."""
        directory = self._scan_data(None)
        if directory.marker.role is DirectoryRole.PRIMARY:
            return "is marked as primary"
        if directory.marker.role is DirectoryRole.UNMARKED and not directory.is_empty:
            return "has data that the cluster does not track"
        return "was written to after it was superseded" if self._is_written_after_marker() else ""

    def write_marker(self, name: str, stored_marker: StoredMarker | None) -> None:
        if stored_marker is None:
            self._storage.delete_note(self.volume, get_marker_name(name))
        else:
            self._storage.write_note(self.volume, get_marker_name(name), rules.encode_marker(stored_marker))

    def mark_data(self, stored_marker: StoredMarker) -> None:
        """Write a marker for the existing `_data` directory, and delete the notes (metadata files) that described the
        directory's former role.
        """
        self.write_marker(DATA, stored_marker)
        self._delete_notes()

    def _delete_notes(self) -> None:
        self._storage.delete_note(self.volume, REPLACEABLE_NOTE)
        self._storage.delete_note(self.volume, _LAST_PASS_NOTE)
        self.delete_all(_INSTALLED_SNAPSHOT_PREFIX)

    def move(self, name: str, target: _VolumeFolder, new_name: str, stored_marker: StoredMarker | None) -> None:
        """Move a directory to an unused name, and give it the marker `stored_marker`."""
        assert not target.has(new_name), "the new name must be unused, or the marker would describe the wrong data"
        target.write_marker(new_name, stored_marker)
        self._storage.rename(self.volume, name, target.volume, new_name)
        self.write_marker(name, None)

    def move_to_trash(self, name: str) -> None:
        """Rename a directory for deletion, so that a crash while deleting it leaves no partial data under the original
        name.
        """
        if self.has(name):
            self._storage.delete(self.volume, _TRASH_PREFIX + name)
            self._storage.rename(self.volume, name, self.volume, _TRASH_PREFIX + name)
            self.write_marker(name, None)

    def delete_all(self, *prefixes: str) -> None:
        for name in sorted(self._storage.list_names(self.volume)):
            if name.startswith(prefixes):
                self._storage.delete(self.volume, name)

    def create_data(self, stored_marker: StoredMarker | None = None) -> None:
        """Create an empty `_data` directory, which must not exist yet."""
        self._delete_notes()
        self.write_marker(DATA, stored_marker)
        if self.has(_SPARE_DIR):
            self._storage.rename(self.volume, _SPARE_DIR, self.volume, DATA)
        else:
            self._storage.create_directory(self.volume, DATA)

    def repair(self) -> None:
        """Ensure that `_data` exists: restore what an interrupted procedure has moved away, or create it empty."""
        if self.has(_INTERRUPTED_QUARANTINE_DIR) and (not self.has(DATA) or self._storage.is_empty(self.volume, DATA)):
            self.move_to_trash(DATA)
            self.move(_INTERRUPTED_QUARANTINE_DIR, self, DATA, None)
        if self.has(DATA):
            return
        if self.has(REPLACED):
            self.move(REPLACED, self, DATA, self.read_marker(REPLACED))
        else:
            self.create_data()

    def is_vacant(self) -> bool:
        """Return whether the volume holds no data at all, and no container uses it."""
        names = self._storage.list_names(self.volume)
        if any(
            name.startswith((REPLICA_PREFIX, PARTIAL_REPLICA, INCOMING, _INTERRUPTED_QUARANTINE_DIR)) for name in names
        ):
            return False
        if any(name.startswith((PARTIAL_STAGING_PREFIX, STAGED_PREFIX)) for name in names):
            return False
        if DATA in names and (self.read_marker(DATA) is not None or not self._storage.is_empty(self.volume, DATA)):
            return False
        return not self._storage.list_consumers(self.volume)

    def remove_if_vacant(self) -> None:
        if self.is_vacant():
            self._storage.remove_volume(self.volume)

    def _delete_replaced_data(self) -> None:
        """Delete the old data that an earlier volume move replaced. If that data were kept, `repair` would restore it
        once the current `_data` is removed.
        """
        if self.has(REPLACED):
            self.write_marker(REPLACED, None)
            self._storage.delete(self.volume, REPLACED)

    def _unshare_and_move(self, name: str, target: _VolumeFolder, stored_marker: StoredMarker | None) -> None:
        """Move a directory so that it becomes the `_data` of `target`. A replica that has hard links to other
        directories is copied first, so that later writes to `_data` cannot modify another replica.
        """
        if not name.startswith(REPLICA_PREFIX) or not self._storage.shares_files(self.volume, name):
            self.move(name, target, DATA, stored_marker)
            return
        self._storage.delete(self.volume, _PRIVATE_COPY_DIR)
        try:
            self._storage.copy(self.volume, name, _PRIVATE_COPY_DIR)
        except (OSError, VolumeError):
            self._storage.delete(self.volume, _PRIVATE_COPY_DIR)  # it has probably filled the disk
            raise
        self._storage.flush(self.volume)
        self.move(_PRIVATE_COPY_DIR, target, DATA, stored_marker)
        self.move_to_trash(name)
        self.delete_all(_TRASH_PREFIX)

    def quarantine(self, name: str, base_name: str) -> str:
        """Move a directory to a vacant volume named `base_name` or `base_name-N`, and return that name."""
        stored = self.read_marker(name) if name == DATA else self.read_replica(name)
        marker = VolumeMarker(DirectoryRole.SUPERSEDED) if stored is None else stored.marker
        superseded = StoredMarker(evolve(marker, role=DirectoryRole.SUPERSEDED), is_protected=True)
        target = self._find_vacant_volume(base_name)
        if name == DATA:
            self._delete_replaced_data()
            # The last writes may exist nowhere else, and the caller reports them as saved.
            self._storage.flush(self.volume)
            if marker.role is DirectoryRole.PRIMARY:
                self.write_marker(DATA, superseded)
        if target.has(DATA):
            self._storage.delete(self.volume, _SPARE_DIR)
            self._storage.rename(target.volume, DATA, self.volume, _SPARE_DIR)
        self._unshare_and_move(name, target, evolve(superseded, origin=self.volume))
        return target.volume

    def _find_vacant_volume(self, base_name: str) -> _VolumeFolder:
        for number in range(1, QUARANTINE_NAMES_MAX):
            name = base_name if number == 1 else f"{base_name}-{number}"
            if not self._storage.create_volume(name, {}).is_opaque and _VolumeFolder(self._storage, name).is_vacant():
                return _VolumeFolder(self._storage, name)
        raise VolumeError(
            f"too many volumes have names that start with {base_name}; delete some with `docker volume rm`"
        )

    def _decide_displacement(self, new_marker: VolumeMarker) -> DisplacedDataAction:
        is_empty = not self.has(DATA) or self._storage.is_empty(self.volume, DATA)
        decision = rules.choose_displaced_data_action(self.read_marker(DATA), new_marker, is_empty=is_empty)
        if decision is DisplacedDataAction.REFUSE:
            raise VolumeError(
                f"cannot replace volume {self.volume}: the primary data on this node is not older than the incoming data"
            )
        return decision

    def decide_displacement_for_move(self, new_marker: VolumeMarker, transfer_token: str) -> DisplacedDataAction:
        """Decide what happens to `_data` when a move's data arrives. Raises `VolumeError` if it must stay."""
        if consumers := self._storage.list_consumers(self.volume):
            raise VolumeError(f"volume {self.volume} is in use on this node by {', '.join(consumers)}")
        decision = self._decide_displacement(new_marker)
        if decision is not DisplacedDataAction.SET_ASIDE:
            return decision
        if self.read_marker(DATA) is None and self._is_replaceable(transfer_token=transfer_token):
            return DisplacedDataAction.DELETE
        if not new_marker.successor:
            # A leader that does not track generations would never list the quarantined data.
            name = self.volume
            raise VolumeError(
                f"this node already has other data in a volume named {name}; run `docker volume rm {name}` on "
                "this node to delete that volume"
            )
        return decision

    def resolve_displacement(self, decision: DisplacedDataAction) -> DisplacedDataAction:
        """Resolve a DELETE_IF_UNCHANGED decision: return SET_ASIDE if `_data` was modified after its marker was
        written, and DELETE otherwise. The check scans all of `_data`. Any other decision is returned unchanged.
        """
        if decision is not DisplacedDataAction.DELETE_IF_UNCHANGED:
            return decision
        return DisplacedDataAction.SET_ASIDE if self._is_written_after_marker() else DisplacedDataAction.DELETE

    def swap_in_move(self, stored_marker: StoredMarker | None) -> None:
        """Replace `_data`, if it is still there, with `INCOMING`."""
        if self.has(DATA):
            self._delete_replaced_data()
            self.move(DATA, self, REPLACED, self.read_marker(DATA))
        self.move(INCOMING, self, DATA, stored_marker)
        if stored_marker is not None:
            self._delete_notes()

    def _clear_data(self, quarantine_date: str, *, may_delete: bool = False) -> None:
        """Remove `_data`. Its contents are quarantined unless `may_delete` is set."""
        self._delete_replaced_data()
        if may_delete or self._storage.is_empty(self.volume, DATA):
            self.move_to_trash(DATA)
        else:
            self.quarantine(DATA, f"{self.volume}.lost-{quarantine_date}")
        self._delete_notes()

    def _move_replica_to_data(self, snapshot: str, stored_marker: StoredMarker | None) -> None:
        # Deleting the replicas that this one includes usually leaves it without shared files, which saves copying it.
        for obsolete in rules.find_obsolete_replicas(self.list_replicas(), snapshot):
            self.move_to_trash(REPLICA_PREFIX + obsolete)
        self.delete_all(_TRASH_PREFIX, PARTIAL_REPLICA)
        self._unshare_and_move(REPLICA_PREFIX + snapshot, self, stored_marker)

    def _is_replica_in_place(self, snapshot: str) -> bool:
        stored = self.read_marker(DATA)
        if stored is None:
            return (
                self.has(DATA)
                and self.has(_INSTALLED_SNAPSHOT_PREFIX + snapshot)
                and not self.has(REPLICA_PREFIX + snapshot)
            )
        return stored.marker.role is DirectoryRole.INCOMING and stored.marker.snapshot == snapshot

    def check_replica_install(self, snapshot: str, successor: str) -> bool:
        """Return whether `install_replica` has anything to do. Raises `VolumeError` if it must not run."""
        stored = self.read_marker(DATA)
        if stored is not None and successor and rules.is_same_or_newer_generation(stored.marker.generation, successor):
            return False  # the failover is already committed, so this request is stale
        self.check_not_in_use()
        if not self._is_replica_in_place(snapshot):
            if not self.has(REPLICA_PREFIX + snapshot):
                raise _make_replica_gone_error(self.volume)
            self._decide_displacement(self.read_replica(REPLICA_PREFIX + snapshot).marker)
        return True

    def install_replica(self, snapshot: str, successor: str, quarantine_date: str) -> None:
        """Replace the volume's data directory with a replica. If the replica is already installed, only update the
        successor in its marker.
        """
        if self._is_replica_in_place(snapshot):
            stored = self.read_marker(DATA) or StoredMarker(VolumeMarker(DirectoryRole.INCOMING, snapshot=snapshot))
            if successor and stored.marker.successor != successor:
                # A new marker has a new time, which would hide the writes since the old one.
                is_protected = stored.is_protected or self._is_written_after_marker()
                self.mark_data(StoredMarker(evolve(stored.marker, successor=successor), is_protected=is_protected))
            return
        self.repair()
        replica = self.read_replica(REPLICA_PREFIX + snapshot)
        marker = evolve(replica.marker, role=DirectoryRole.INCOMING, successor=successor)
        self._clear_data(
            quarantine_date,
            may_delete=self.resolve_displacement(self._decide_displacement(marker)) is DisplacedDataAction.DELETE,
        )
        if not successor:
            # Until the managers learn of the failover, the lost node may return with newer data.
            allow_replacement(self._storage, self.volume)
            self._storage.create_directory(self.volume, _INSTALLED_SNAPSHOT_PREFIX + snapshot)
        stored = StoredMarker(marker, is_protected=replica.is_protected)
        self._move_replica_to_data(snapshot, stored if successor else None)

    def promote_fresh(self, primary_marker: StoredMarker, quarantine_date: str, *, adopt_existing: bool) -> None:
        """Make an empty directory the volume's primary directory. If `adopt_existing` is true and the volume has
        unmarked data, make that data the primary directory instead.
        """
        self.repair()
        directory = self._scan_data(None)
        if adopt_existing and directory.marker.role is DirectoryRole.PRIMARY:
            return  # the leader adopts its generation
        # A service that explicitly mounts `NAME.lost-DATE` wants the data in it.
        is_adopted = adopt_existing and (
            directory.marker.role is DirectoryRole.UNMARKED or bool(directory.set_aside_as)
        )
        if not is_adopted:
            self.check_not_in_use()
        if is_adopted or directory.is_empty:
            self.mark_data(primary_marker)
        else:
            self._clear_data(quarantine_date)
            self.create_data(primary_marker)

    def promote_staged(self, name: str, primary_marker: StoredMarker, quarantine_date: str) -> None:
        """Make the staged directory `name` the primary, and quarantine the data that it replaces."""
        if not self.has(name):
            raise VolumeError(f"the new data of volume {self.volume} was deleted on this node")
        self.check_not_in_use()
        self.repair()
        self._clear_data(quarantine_date)
        self.move(name, self, DATA, primary_marker)
        self.delete_all(_TRASH_PREFIX)

    def promote_directory(
        self, directory: VolumeDirectory, token: str, primary_marker: StoredMarker, quarantine_date: str
    ) -> None:
        """Make a replica or quarantined data the primary."""
        holder, name = (
            _VolumeFolder(self._storage, directory.set_aside_as or self.volume),
            _get_directory_name(directory),
        )
        if not holder.has(name) or not rules.matches_promotion(holder.read_marker(name), token):
            raise _make_mismatch_error(self.volume, directory.location)
        self.check_not_in_use()
        if directory.set_aside_as:
            holder.check_not_in_use()
        self.repair()
        self._clear_data(quarantine_date)
        if not directory.set_aside_as:
            self._move_replica_to_data(directory.marker.snapshot, primary_marker)
            return
        with self._storage.lock(holder.volume):
            holder.move(DATA, self, DATA, primary_marker)
            holder.create_data()
            holder.remove_if_vacant()
        self.delete_all(_TRASH_PREFIX)
