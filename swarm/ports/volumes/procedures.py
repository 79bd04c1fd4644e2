"""A node's operations on the directories of its volumes, in an order that is safe against a crash after any step.

Procedures use only the primitives of `VolumeStorage`, so the simulator runs them unchanged. Each may be repeated. They raise
`VolumeError` or `OSError`. The decisions are in `plan/volumes/node_rules.py`; `docs/design/volumes.md` has the protocol.

A directory and its marker are two files and cannot change in one step. Instead, a marker without its directory means nothing:
a directory gets its marker first and its name second, and loses its name first and its marker second. So no crash leaves data
under the marker of other data.

A move calls `check_source`, `check_move_target`, `begin_last_pass`, `end_last_pass`, `put_move_in_place`, `supersede`, `promote`
and `tidy_move`. A replication round calls `check_source` and `finish_replica`. An empty `successor` means that the leader keeps
no generations: no marker is written, and the notes of earlier releases apply.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from attrs import define, evolve, field

from swarm.model.ids import NEVER, Instant
from swarm.model.volumes.markers import Directory, DirectoryRole, Generation, Marker, Promotion, PromotionSource
from swarm.plan.volumes import node_rules as rules
from swarm.plan.volumes.node_rules import Displacement, StoredMarker
from swarm.ports.volumes.storage import (
    DATA,
    INCOMING,
    PARTIAL_REPLICA,
    REPLACED,
    REPLICA_PREFIX,
    EngineVolume,
    Measurement,
    ReplicaGone,
    VolumeError,
    VolumeInUse,
    VolumeStorage,
)

REPLACEABLE = "_replaceable"
"""A note for data without a marker. If it is empty, any move may replace the data; otherwise only the move with this ticket."""
_LAST_PASS = "_last-pass"
"""A note whose time is the start of the latest last pass from this volume."""
_USED_PREFIX = "_used-"
"""An empty directory that says, in place of a marker, that this snapshot has become `_data`."""
_INTERRUPTED_ASIDE = "_aside"
"""Where an earlier release had the data while it set it aside."""
_PRIVATE_COPY = "_private"
_SPARE = "_spare"
"""An empty directory that the engine has created. Its owner is right even if the engine remaps user ids."""
_TRASH_PREFIX = "_trash"
SET_ASIDE_NAMES_MAX = 100


def marker_name(directory: str) -> str:
    """Return the name of the note that holds a directory's marker."""
    return f"_marker{directory}.json"


@define
class ScanCache:
    """The results of walking directories, by volume and directory. Each is valid for as long as its stamp is unchanged.

    Scans in several threads may share it.
    """

    measurements: dict[tuple[str, str], tuple[object, Measurement]] = field(factory=dict)
    writes: dict[str, tuple[int, bool]] = field(factory=dict)
    """By volume: the time of its `_replaceable` note, and whether `_data` was written to after it."""

    def forget_unchanged(self, volumes: Collection[str] | None = None) -> None:
        """Have the next scan look again for writes to data that an earlier release has left behind."""
        for volume, (_, is_written) in list(self.writes.items()):
            if not is_written and (volumes is None or volume in volumes):
                self.writes.pop(volume, None)


def scan(
    storage: VolumeStorage,
    cache: ScanCache | None = None,
    volumes: Collection[str] | None = None,
    measured: Collection[str] = (),
    *,
    is_quick: bool = False,
) -> tuple[Directory, ...]:
    """Return the directories of `volumes`, or of all named volumes, in a stable order. Changes nothing.

    The directories of the volumes in `measured` are measured. With a cache, so are all others but PRIMARY and UNMARKED ones, and
    each only once per marker. `is_quick` leaves out the measurements that the cache does not have.

    A scan of all volumes reports one that fails as UNREADABLE, so that it does not block the others.
    """
    found: list[Directory] = []
    listed = sorted(storage.list_volumes(), key=lambda one: one.name)
    for one in listed:
        if volumes is not None and one.name not in volumes and rules.parse_set_aside_name(one.name) not in volumes:
            continue
        if one.is_opaque:
            if volumes is not None or not one.is_anonymous:
                found.append(Directory(one.name, Marker(DirectoryRole.OPAQUE)))
            continue
        folder = _Folder(storage, one.name)
        try:
            if one.is_anonymous and volumes is None and not _has_marked_data(storage, one):
                continue
            with storage.lock(one.name):
                directories = folder.scan(cache)
            # Not under the lock: walking a large tree would hold up moves and task starts.
            found += [
                folder.measure(it, cache, is_requested=it.volume in measured, is_quick=is_quick) for it in directories
            ]
        except FileNotFoundError:
            if storage.find_volume(one.name) is not None:
                raise
        except OSError:
            if volumes is not None:
                raise
            origin = rules.parse_set_aside_name(one.name)
            found.append(Directory(origin or one.name, Marker(DirectoryRole.UNREADABLE), one.name if origin else ""))
    if cache is not None and volumes is None:
        present = {(one.set_aside_as or one.volume, _directory_name(one)) for one in found}
        cache.measurements = {key: entry for key, entry in list(cache.measurements.items()) if key in present}
        cache.writes = {volume: entry for volume, entry in list(cache.writes.items()) if (volume, DATA) in present}
    return tuple(one for one in found if volumes is None or one.volume in volumes)


def check_source(storage: VolumeStorage, volume: str, generation: Generation | None, successor: str = "") -> None:
    """Refuse to send a volume unless it is the primary of `generation`, or, for None, is not marked as anything else."""
    folder = _open(storage, volume)
    if folder is None or not folder.has(DATA):
        raise VolumeError(f"volume {volume} is not on its node")
    stored = folder.read_marker(DATA)
    if stored is None:
        if generation is not None:
            raise VolumeError(f"volume {volume} has no marker on its node: it was deleted and created again")
        return
    # A target that has restarted may repeat the last pass after the source was superseded.
    is_repeated = (
        bool(successor) and stored.marker.role is DirectoryRole.SUPERSEDED and stored.marker.successor == successor
    )
    if stored.marker.role is not DirectoryRole.PRIMARY and not is_repeated:
        raise VolumeError(f"volume {volume} is {stored.marker.role.value} on its node, not the primary")
    if generation is not None and stored.token != generation.token:
        raise VolumeError(f"volume {volume} has another generation on its node than the managers expect")


def begin_last_pass(storage: VolumeStorage, volume: str) -> None:
    """On the source, record when the last pass begins, so that `supersede` can detect writes that it may have missed."""
    _require(storage, volume).refuse_if_used()
    # A full disk is a reason to move. A leader that needs the note finds out from `supersede`.
    with suppress(OSError):
        storage.write_note(volume, _LAST_PASS, "")


def end_last_pass(storage: VolumeStorage, volume: str) -> None:
    """On the source, let a later move replace the data, unless it is written to again. A marker overrides this."""
    with suppress(OSError):
        allow_replacement(storage, volume)


def allow_replacement(storage: VolumeStorage, volume: str, ticket: str = "") -> None:
    """Let any move, or only the one with this ticket, replace unmarked data until it is written to."""
    _Folder(storage, volume).delete_all(_USED_PREFIX)
    storage.write_note(volume, REPLACEABLE, ticket)


def check_move_target(
    storage: VolumeStorage, volume: str, generation: Generation | None, successor: str, ticket: str
) -> None:
    """Refuse a move that `put_move_in_place` would refuse, so that its service is not stopped in vain."""
    folder = _require(storage, volume)
    with storage.lock(volume):
        folder.repair()
        folder.decide_move(Marker(DirectoryRole.INCOMING, generation, successor), ticket)


def put_move_in_place(
    storage: VolumeStorage, volume: str, generation: Generation | None, successor: str, ticket: str, date: str
) -> None:
    """Make `INCOMING`, which must be complete and flushed, the mounted path. `generation` is that of the source."""
    folder, marker = _require(storage, volume), Marker(DirectoryRole.INCOMING, generation, successor)
    with storage.lock(volume):
        folder.repair()
        if not folder.has(INCOMING):
            raise VolumeError(f"volume {volume} was deleted here while it moved")
        if folder.resolve(folder.decide_move(marker, ticket)) is Displacement.SET_ASIDE:
            folder.set_aside(DATA, f"{volume}.lost-{date}")
        if not successor:
            # The note comes first, so that this move can be repeated after a crash.
            allow_replacement(storage, volume, ticket)
        folder.swap_in_move(StoredMarker(marker) if successor else None)


def swap_in_move(storage: VolumeStorage, volume: str) -> None:
    """Make `INCOMING` the mounted path, unmarked and without any check."""
    _Folder(storage, volume).swap_in_move(None)


def repair(storage: VolumeStorage, volume: str) -> None:
    """Give a volume its `_data` back if a crash has left it without one."""
    folder = _require(storage, volume)
    with storage.lock(volume):
        folder.repair()


def tidy_move(storage: VolumeStorage, volume: str) -> None:
    """Delete what moves have left beside the mounted path."""
    if (folder := _open(storage, volume)) is None:
        return
    with storage.lock(volume):
        if folder.has(REPLACED):
            folder.repair()
        storage.delete_note(volume, marker_name(REPLACED))
    storage.delete(volume, INCOMING)
    storage.delete(volume, REPLACED)


def supersede(storage: VolumeStorage, volume: str, token: str, successor: str) -> None:
    """Mark the source of a move SUPERSEDED, provided that the last pass has carried over every write."""
    folder = _require(storage, volume)
    with storage.lock(volume):
        stored = folder.read_marker(DATA)
        if not folder.has(DATA) or token != ("" if stored is None else stored.token):
            raise VolumeError(f"volume {volume} has another generation on its node than the managers expect")
        if stored is not None and stored.marker.role is not DirectoryRole.PRIMARY:
            if stored.marker.role is DirectoryRole.SUPERSEDED and stored.marker.successor == successor:
                return
            raise VolumeError(f"volume {volume} is {stored.marker.role.value} on its node, not the primary")
        folder.refuse_if_used()
        last_pass = storage.read_note(volume, _LAST_PASS)
        if last_pass is None:
            raise VolumeError(f"volume {volume} has no record of the last pass; its disk may be full")
        # The marker's time becomes the baseline for later writes, so earlier ones must be found now.
        if storage.is_written_since(volume, DATA, last_pass.written_at_ns):
            raise VolumeError(f"volume {volume} was written to after the last pass")
        generation = None if stored is None else stored.marker.generation
        folder.write_marker(DATA, StoredMarker(Marker(DirectoryRole.SUPERSEDED, generation, successor)))


def finish_replica(
    storage: VolumeStorage,
    volume: str,
    snapshot: str,
    generation: Generation | None,
    *,
    base: str,
    date: str,
    snapshot_at: Instant = NEVER,
    keeps_generations: bool = True,
) -> None:
    """Make the complete `PARTIAL_REPLICA` a replica of the source's `generation`, then rotate the older ones."""
    folder = _require(storage, volume)
    # The name promises a complete replica, and nothing has synced the hard links to the previous one.
    storage.flush(volume)
    with storage.lock(volume):
        older = [one for one in folder.list_replicas() if one.marker.snapshot != snapshot]
        rotation = rules.plan_rotation(older, generation, base, keeps_generations=keeps_generations)
        # Before the new replica has its name: a later round would take one without a generation for its predecessor.
        for old in rotation.set_aside:
            folder.set_aside(REPLICA_PREFIX + old, f"{volume}.lost-{date}")
        marker = Marker(DirectoryRole.REPLICA, generation, snapshot=snapshot, snapshot_at=snapshot_at)
        stored = StoredMarker(marker, sequence=1 + max((one.sequence for one in older), default=0))
        # A round is repeated as a whole if another volume of its group did not finish.
        folder.move_to_trash(REPLICA_PREFIX + snapshot)
        folder.move(PARTIAL_REPLICA, folder, REPLICA_PREFIX + snapshot, stored if keeps_generations else None)
        for old in rotation.deleted:
            folder.move_to_trash(REPLICA_PREFIX + old)
    folder.delete_all(_TRASH_PREFIX)


def free_replica_space(
    storage: VolumeStorage, volume: str, generation: Generation | None, *, base: str, keeps_generations: bool = True
) -> bool:
    """Delete now the replicas that `finish_replica` would delete. Return whether there were any."""
    folder = _require(storage, volume)
    with storage.lock(volume):
        rotation = rules.plan_rotation(folder.list_replicas(), generation, base, keeps_generations=keeps_generations)
        for old in rotation.deleted:
            folder.move_to_trash(REPLICA_PREFIX + old)
    folder.delete_all(_TRASH_PREFIX)
    return bool(rotation.deleted)


def list_replicas(storage: VolumeStorage, volume: str) -> list[Marker]:
    """Return the markers of a volume's replicas, oldest first."""
    if (folder := _open(storage, volume)) is None:
        return []
    with storage.lock(volume):
        return [one.marker for one in folder.list_replicas()]


def use_replicas(
    storage: VolumeStorage, volumes: Sequence[str], snapshot: str, date: str, successors: Sequence[str] = ()
) -> None:
    """Make the replicas of one snapshot the mounted paths of their volumes, as INCOMING. Nothing changes if one is refused."""
    pending: list[tuple[_Folder, str]] = []
    for volume, successor in zip(volumes, successors or [""] * len(volumes), strict=True):
        if (folder := _open(storage, volume)) is None:
            raise _replica_gone(volume)
        with storage.lock(volume):
            if folder.check_replica_use(snapshot, successor):
                pending.append((folder, successor))
    for folder, successor in pending:
        with storage.lock(folder.volume):
            if folder.check_replica_use(snapshot, successor):
                folder.use_replica(snapshot, successor, date)


def set_aside(storage: VolumeStorage, volume: str, name: str, token: str = "") -> str:
    """Move the mounted path to a new volume called `name` or `name-N`, if its generation has `token`.

    Return the name of the volume that has the data; empty if there was none.
    """
    if (folder := _open(storage, volume)) is None:
        return ""
    with storage.lock(volume):
        folder.repair()
        stored = folder.read_marker(DATA)
        is_meant = not token if stored is None else bool(token) and stored.token == token
        if is_meant:
            folder.refuse_if_used()
            if storage.is_empty(volume, DATA):
                storage.delete_note(volume, marker_name(DATA))
            else:
                name = folder.set_aside(DATA, name)
                folder.create_data()
                return name
    # The order may be a repetition, whose first answer was lost.
    earlier = [one.set_aside_as for one in scan(storage, volumes=[volume]) if one.set_aside_as and one.token == token]
    return earlier[-1] if token and earlier else ""


def promote(
    storage: VolumeStorage,
    volume: str,
    generation: Generation,
    promotion: Promotion,
    labels: Mapping[str, str],
    date: str,
) -> None:
    """Make a directory the primary of `generation`, which the store must have committed."""
    directories = scan(storage, volumes=[volume])
    if any(rules.is_same_or_newer(one.marker.generation, generation.token) for one in directories):
        return
    chosen = next((one for one in directories if one.location == promotion.location), None)
    is_existing = promotion.source in (PromotionSource.UNMARKED, PromotionSource.DIRECTORY)
    if is_existing and chosen is None:
        raise VolumeError(f"{_describe(volume, promotion.location)} is not on this node")
    if not is_existing or promotion.location:
        found = storage.find_volume(volume) or storage.create_volume(volume, labels)
        if found.is_opaque and (promotion.source is PromotionSource.NEW or (not is_existing and chosen is None)):
            return
    folder, primary = _require(storage, volume), StoredMarker(Marker(DirectoryRole.PRIMARY, generation))
    with storage.lock(volume):
        stored = folder.read_marker(DATA)
        # The gate and the leader's order may promote at the same time, so look again under the lock.
        if stored is not None and rules.is_same_or_newer(stored.marker.generation, generation.token):
            return
        if not is_existing:
            folder.promote_fresh(primary, date, adopts=promotion.source is PromotionSource.NEW)
        elif promotion.location:
            assert chosen is not None, "checked above"
            folder.promote_other(chosen, promotion.token, primary, date)
        else:
            is_unmarked = promotion.source is PromotionSource.UNMARKED
            if not (stored is None if is_unmarked else rules.matches_promotion(stored, promotion.token)):
                raise _other_data(volume, "")
            if not folder.has(DATA):
                raise VolumeError(f"volume {volume} is not on this node")
            folder.mark_data(primary)


def delete(storage: VolumeStorage, volume: str, location: str, token: str, *, is_forced: bool = False) -> None:
    """Delete one directory of a volume, if its generation has `token`. Succeeds if the directory is gone."""
    chosen = next((one for one in scan(storage, volumes=[volume]) if one.location == location), None)
    if chosen is None:
        return
    folder, name = _require(storage, chosen.set_aside_as or volume), _directory_name(chosen)
    with storage.lock(folder.volume):
        stored = folder.read_marker(name)
        if token != ("" if stored is None else stored.token):
            raise _other_data(volume, location)
        if name == DATA:
            folder.refuse_if_used()
            if not is_forced and (reason := folder.explain_need_for_force()):
                raise VolumeError(f"{_describe(volume, location)} {reason}; deleting it must be forced")
        folder.move_to_trash(name)
        if name == DATA:
            folder.create_data()
    folder.delete_all(_TRASH_PREFIX)
    if name == DATA:
        with storage.lock(folder.volume):
            folder.remove_if_vacant()


def _open(storage: VolumeStorage, volume: str) -> _Folder | None:
    found = storage.find_volume(volume)
    if found is not None and found.is_opaque:
        raise VolumeError(
            f"this daemon cannot change the files of volume {volume}: it has to run as root, beside the engine, and the "
            "volume must have no driver or options"
        )
    return None if found is None else _Folder(storage, volume)


def _require(storage: VolumeStorage, volume: str) -> _Folder:
    if (folder := _open(storage, volume)) is None:
        raise VolumeError(f"volume {volume} is not on this node")
    return folder


def _has_marked_data(storage: VolumeStorage, volume: EngineVolume) -> bool:
    """A service may name a volume that the engine once created as an anonymous one."""
    return storage.read_note(volume.name, marker_name(DATA)) is not None


def _directory_name(directory: Directory) -> str:
    return REPLICA_PREFIX + directory.marker.snapshot if directory.marker.role is DirectoryRole.REPLICA else DATA


def _describe(volume: str, location: str) -> str:
    return f"directory {location} of volume {volume}" if location else f"volume {volume}"


def _other_data(volume: str, location: str) -> VolumeError:
    return VolumeError(f"{_describe(volume, location)} has other data on this node than the managers expect")


def _replica_gone(volume: str) -> ReplicaGone:
    return ReplicaGone(f"the copy of volume {volume} is not there any more: somebody has deleted it")


class _Folder:
    """The steps that procedures share, on one engine volume. The caller holds the lock."""

    def __init__(self, storage: VolumeStorage, volume: str) -> None:
        self._storage = storage
        self.volume = volume

    def has(self, name: str) -> bool:
        return name in self._storage.list_names(self.volume)

    def read_marker(self, name: str) -> StoredMarker | None:
        """Return a directory's marker; None if it has none, or does not exist."""
        note = self._storage.read_note(self.volume, marker_name(name))
        return rules.decode_marker(note.text) if note is not None and self.has(name) else None

    def read_replica(self, name: str) -> StoredMarker:
        """Return a replica's marker, or the equivalent for one of an earlier release."""
        stored = self.read_marker(name) or StoredMarker(Marker(DirectoryRole.REPLICA))
        marker = evolve(stored.marker, role=DirectoryRole.REPLICA, snapshot=name.removeprefix(REPLICA_PREFIX))
        return evolve(stored, marker=marker)

    def list_replicas(self) -> list[StoredMarker]:
        """Return the markers of the replicas, oldest first."""
        names = sorted(name for name in self._storage.list_names(self.volume) if name.startswith(REPLICA_PREFIX))
        names.sort(key=lambda name: self._storage.read_rename_time_ns(self.volume, name))
        return sorted(map(self.read_replica, names), key=lambda one: one.sequence)

    def scan(self, cache: ScanCache | None) -> list[Directory]:
        """Return the mounted path, if it exists, and the replicas."""
        found = [self._scan_data(cache)] if self.has(DATA) else []
        for replica in self.list_replicas():
            is_empty = self._storage.is_empty(self.volume, REPLICA_PREFIX + replica.marker.snapshot)
            found.append(Directory(self.volume, replica.marker, is_empty=is_empty))
        return found

    def _scan_data(self, cache: ScanCache | None) -> Directory:
        stored, is_empty = self.read_marker(DATA), self._storage.is_empty(self.volume, DATA)
        if origin := self._find_origin():
            marker = Marker(DirectoryRole.SUPERSEDED) if stored is None else stored.marker
            return Directory(origin, marker, self.volume, is_empty)
        if stored is not None:
            return Directory(self.volume, stored.marker, is_empty=is_empty)
        role = DirectoryRole.SUPERSEDED if self._is_left_behind(cache) else DirectoryRole.UNMARKED
        return Directory(self.volume, Marker(role), is_empty=is_empty)

    def _find_origin(self) -> str:
        """Return the volume from which `_data` was set aside; empty if it is this volume's own data."""
        stored, named = self.read_marker(DATA), rules.parse_set_aside_name(self.volume)
        if stored is None:
            return named if named and not self._storage.is_empty(self.volume, DATA) else ""
        return stored.origin or (named if stored.is_protected and not stored.token else "")

    def _is_left_behind(self, cache: ScanCache | None = None, ticket: str = "") -> bool:
        """Return whether a note lets a move replace `_data`, and nothing was written since."""
        note = self._storage.read_note(self.volume, REPLACEABLE)
        if note is None or note.text not in ("", ticket):
            return False
        writes = {} if cache is None else cache.writes
        entry = writes.get(self.volume)
        if entry is None or entry[0] != note.written_at_ns:
            is_written = self._storage.is_written_since(self.volume, DATA, note.written_at_ns)
            entry = writes[self.volume] = note.written_at_ns, is_written
        return not entry[1]

    def measure(
        self, directory: Directory, cache: ScanCache | None, *, is_requested: bool, is_quick: bool
    ) -> Directory:
        """Return a directory with its size and last write, where `scan` wants them."""
        name, known = _directory_name(directory), {} if cache is None else cache.measurements
        is_live = directory.marker.role in (DirectoryRole.PRIMARY, DirectoryRole.UNMARKED)
        if not is_requested and (cache is None or is_live):
            known.pop((self.volume, name), None)  # the next request must measure again
            return directory
        stamp = directory, self._storage.read_note(self.volume, marker_name(name))
        entry = known.get((self.volume, name))
        if entry is None or entry[0] != stamp:
            if is_quick:
                return directory
            try:
                entry = known[self.volume, name] = stamp, self._storage.measure(self.volume, name)
            except OSError:
                return directory  # it was moved or deleted just now, or has a file that this process cannot read
        return evolve(directory, size_bytes=entry[1].size_bytes, written_at=entry[1].written_at)

    def _is_written_after_marker(self) -> bool:
        note = self._storage.read_note(self.volume, marker_name(DATA))
        return note is not None and self._storage.is_written_since(self.volume, DATA, note.written_at_ns)

    def refuse_if_used(self) -> None:
        if users := self._storage.list_users(self.volume):
            raise VolumeInUse(f"volume {self.volume} is still used by {', '.join(users)}")

    def explain_need_for_force(self) -> str:
        """Return why `_data` may be deleted only by force; empty if it may be deleted anyway."""
        directory = self._scan_data(None)
        if directory.marker.role is DirectoryRole.PRIMARY:
            return "is a primary"
        if directory.marker.role is DirectoryRole.UNMARKED and not directory.is_empty:
            return "has data that the cluster does not know"
        return "was written to after it was superseded" if self._is_written_after_marker() else ""

    def write_marker(self, name: str, stored: StoredMarker | None) -> None:
        if stored is None:
            self._storage.delete_note(self.volume, marker_name(name))
        else:
            self._storage.write_note(self.volume, marker_name(name), rules.encode_marker(stored))

    def mark_data(self, stored: StoredMarker) -> None:
        """Mark `_data` where it is, and drop the notes that described its former role."""
        self.write_marker(DATA, stored)
        self._delete_notes()

    def _delete_notes(self) -> None:
        self._storage.delete_note(self.volume, REPLACEABLE)
        self._storage.delete_note(self.volume, _LAST_PASS)
        self.delete_all(_USED_PREFIX)

    def move(self, name: str, target: _Folder, new_name: str, stored: StoredMarker | None) -> None:
        """Move a directory to a free name, where it has the marker `stored`."""
        assert not target.has(new_name), "the marker would describe the data that is there"
        target.write_marker(new_name, stored)
        self._storage.rename(self.volume, name, target.volume, new_name)
        self.write_marker(name, None)

    def move_to_trash(self, name: str) -> None:
        """Take a directory's name away, so that a crash during its deletion leaves no part under that name."""
        if self.has(name):
            self._storage.delete(self.volume, _TRASH_PREFIX + name)
            self._storage.rename(self.volume, name, self.volume, _TRASH_PREFIX + name)
            self.write_marker(name, None)

    def delete_all(self, *prefixes: str) -> None:
        for name in sorted(self._storage.list_names(self.volume)):
            if name.startswith(prefixes):
                self._storage.delete(self.volume, name)

    def create_data(self, stored: StoredMarker | None = None) -> None:
        """Create an empty `_data` where there is none."""
        self._delete_notes()
        self.write_marker(DATA, stored)
        if self.has(_SPARE):
            self._storage.rename(self.volume, _SPARE, self.volume, DATA)
        else:
            self._storage.create_directory(self.volume, DATA)

    def repair(self) -> None:
        """Make sure that `_data` exists: bring back what an interrupted procedure has moved away, or create it empty."""
        if self.has(_INTERRUPTED_ASIDE) and (not self.has(DATA) or self._storage.is_empty(self.volume, DATA)):
            self.move_to_trash(DATA)
            self.move(_INTERRUPTED_ASIDE, self, DATA, None)
        if self.has(DATA):
            return
        if self.has(REPLACED):
            self.move(REPLACED, self, DATA, self.read_marker(REPLACED))
        else:
            self.create_data()

    def is_vacant(self) -> bool:
        """Return whether the volume holds no data at all, and no container uses it."""
        names = self._storage.list_names(self.volume)
        if any(name.startswith((REPLICA_PREFIX, PARTIAL_REPLICA, INCOMING, _INTERRUPTED_ASIDE)) for name in names):
            return False
        if DATA in names and (self.read_marker(DATA) is not None or not self._storage.is_empty(self.volume, DATA)):
            return False
        return not self._storage.list_users(self.volume)

    def remove_if_vacant(self) -> None:
        if self.is_vacant():
            self._storage.remove_volume(self.volume)

    def _drop_replaced(self) -> None:
        """Delete what an earlier move has replaced. Otherwise `repair` would take it for a `_data` that is about to go."""
        if self.has(REPLACED):
            self.write_marker(REPLACED, None)
            self._storage.delete(self.volume, REPLACED)

    def _move_unshared(self, name: str, target: _Folder, stored: StoredMarker | None) -> None:
        """Make a directory the `_data` of `target`. A write there must not reach a replica through a hard link."""
        if not name.startswith(REPLICA_PREFIX) or not self._storage.shares_files(self.volume, name):
            self.move(name, target, DATA, stored)
            return
        self._storage.delete(self.volume, _PRIVATE_COPY)
        try:
            self._storage.copy(self.volume, name, _PRIVATE_COPY)
        except (OSError, VolumeError):
            self._storage.delete(self.volume, _PRIVATE_COPY)  # it has probably filled the disk
            raise
        self._storage.flush(self.volume)
        self.move(_PRIVATE_COPY, target, DATA, stored)
        self.move_to_trash(name)
        self.delete_all(_TRASH_PREFIX)

    def set_aside(self, name: str, wanted: str) -> str:
        """Move a directory to a vacant volume called `wanted` or `wanted-N`, and return that name."""
        stored = self.read_marker(name) if name == DATA else self.read_replica(name)
        marker = Marker(DirectoryRole.SUPERSEDED) if stored is None else stored.marker
        superseded = StoredMarker(evolve(marker, role=DirectoryRole.SUPERSEDED), is_protected=True)
        target = self._find_vacant_volume(wanted)
        if name == DATA:
            self._drop_replaced()
            # The last writes may exist nowhere else, and the caller reports them as saved.
            self._storage.flush(self.volume)
            if marker.role is DirectoryRole.PRIMARY:
                self.write_marker(DATA, superseded)
        if target.has(DATA):
            self._storage.delete(self.volume, _SPARE)
            self._storage.rename(target.volume, DATA, self.volume, _SPARE)
        self._move_unshared(name, target, evolve(superseded, origin=self.volume))
        return target.volume

    def _find_vacant_volume(self, wanted: str) -> _Folder:
        for number in range(1, SET_ASIDE_NAMES_MAX):
            name = wanted if number == 1 else f"{wanted}-{number}"
            if not self._storage.create_volume(name, {}).is_opaque and _Folder(self._storage, name).is_vacant():
                return _Folder(self._storage, name)
        raise VolumeError(f"there are too many volumes like {wanted}; delete some with `docker volume rm`")

    def _decide(self, new: Marker) -> Displacement:
        is_empty = not self.has(DATA) or self._storage.is_empty(self.volume, DATA)
        decision = rules.decide_displacement(self.read_marker(DATA), new, is_empty=is_empty)
        if decision is Displacement.REFUSE:
            raise VolumeError(f"volume {self.volume} has a primary on this node that is not older than the new data")
        return decision

    def decide_move(self, new: Marker, ticket: str) -> Displacement:
        """Decide what happens to `_data` when a move's data arrives. Raises `VolumeError` if it must stay."""
        if users := self._storage.list_users(self.volume):
            raise VolumeError(f"{', '.join(users)} uses a volume {self.volume} here")
        decision = self._decide(new)
        if decision is not Displacement.SET_ASIDE:
            return decision
        if self.read_marker(DATA) is None and self._is_left_behind(ticket=ticket):
            return Displacement.DELETE
        if not new.successor:
            # A leader without generations would never list what is set aside.
            name = self.volume
            raise VolumeError(
                f"there are other data in a volume {name} here; `docker volume rm {name}` on this node deletes them"
            )
        return decision

    def resolve(self, decision: Displacement) -> Displacement:
        """Turn DELETE_IF_UNCHANGED into DELETE or SET_ASIDE. This walks `_data`."""
        if decision is not Displacement.DELETE_IF_UNCHANGED:
            return decision
        return Displacement.SET_ASIDE if self._is_written_after_marker() else Displacement.DELETE

    def swap_in_move(self, stored: StoredMarker | None) -> None:
        """Replace `_data`, if it is still there, with `INCOMING`."""
        if self.has(DATA):
            self._drop_replaced()
            self.move(DATA, self, REPLACED, self.read_marker(DATA))
        self.move(INCOMING, self, DATA, stored)
        if stored is not None:
            self._delete_notes()

    def _clear_data(self, date: str, *, may_delete: bool = False) -> None:
        """Free the name `_data`. Data is set aside unless `may_delete`."""
        self._drop_replaced()
        if may_delete or self._storage.is_empty(self.volume, DATA):
            self.move_to_trash(DATA)
        else:
            self.set_aside(DATA, f"{self.volume}.lost-{date}")
        self._delete_notes()

    def _move_replica_to_data(self, snapshot: str, stored: StoredMarker | None) -> None:
        # Deleting the replicas that this one includes usually leaves it without shared files, which saves copying it.
        for obsolete in rules.find_obsolete_replicas(self.list_replicas(), snapshot):
            self.move_to_trash(REPLICA_PREFIX + obsolete)
        self.delete_all(_TRASH_PREFIX, PARTIAL_REPLICA)
        self._move_unshared(REPLICA_PREFIX + snapshot, self, stored)

    def _is_replica_in_place(self, snapshot: str) -> bool:
        stored = self.read_marker(DATA)
        if stored is None:
            return self.has(DATA) and self.has(_USED_PREFIX + snapshot) and not self.has(REPLICA_PREFIX + snapshot)
        return stored.marker.role is DirectoryRole.INCOMING and stored.marker.snapshot == snapshot

    def check_replica_use(self, snapshot: str, successor: str) -> bool:
        """Return whether `use_replica` has anything to do. Raises `VolumeError` if it must not run."""
        stored = self.read_marker(DATA)
        if stored is not None and successor and rules.is_same_or_newer(stored.marker.generation, successor):
            return False  # the failover is committed, and this order is late
        self.refuse_if_used()
        if not self._is_replica_in_place(snapshot):
            if not self.has(REPLICA_PREFIX + snapshot):
                raise _replica_gone(self.volume)
            self._decide(self.read_replica(REPLICA_PREFIX + snapshot).marker)
        return True

    def use_replica(self, snapshot: str, successor: str, date: str) -> None:
        """Make a replica the mounted path, or only record another successor if it is that already."""
        if self._is_replica_in_place(snapshot):
            stored = self.read_marker(DATA) or StoredMarker(Marker(DirectoryRole.INCOMING, snapshot=snapshot))
            if successor and stored.marker.successor != successor:
                # A new marker has a new time, which would hide the writes since the old one.
                is_protected = stored.is_protected or self._is_written_after_marker()
                self.mark_data(StoredMarker(evolve(stored.marker, successor=successor), is_protected=is_protected))
            return
        self.repair()
        replica = self.read_replica(REPLICA_PREFIX + snapshot)
        marker = evolve(replica.marker, role=DirectoryRole.INCOMING, successor=successor)
        self._clear_data(date, may_delete=self.resolve(self._decide(marker)) is Displacement.DELETE)
        if not successor:
            # Until the managers have heard of it, the lost node may come back with newer data.
            allow_replacement(self._storage, self.volume)
            self._storage.create_directory(self.volume, _USED_PREFIX + snapshot)
        stored = StoredMarker(marker, is_protected=replica.is_protected)
        self._move_replica_to_data(snapshot, stored if successor else None)

    def promote_fresh(self, primary: StoredMarker, date: str, *, adopts: bool) -> None:
        """Make an empty directory the primary or, if `adopts`, the unmarked data that is there."""
        self.repair()
        directory = self._scan_data(None)
        if adopts and directory.marker.role is DirectoryRole.PRIMARY:
            return  # the leader takes over its generation
        # A service that mounts `NAME.lost-DATE` by that name means the data in it.
        is_adopted = adopts and (directory.marker.role is DirectoryRole.UNMARKED or bool(directory.set_aside_as))
        if not is_adopted:
            self.refuse_if_used()
        if is_adopted or directory.is_empty:
            self.mark_data(primary)
        else:
            self._clear_data(date)
            self.create_data(primary)

    def promote_other(self, chosen: Directory, token: str, primary: StoredMarker, date: str) -> None:
        """Make a replica, or data that was set aside, the primary."""
        holder, name = _Folder(self._storage, chosen.set_aside_as or self.volume), _directory_name(chosen)
        if not holder.has(name) or not rules.matches_promotion(holder.read_marker(name), token):
            raise _other_data(self.volume, chosen.location)
        self.refuse_if_used()
        if chosen.set_aside_as:
            holder.refuse_if_used()
        self.repair()
        self._clear_data(date)
        if not chosen.set_aside_as:
            self._move_replica_to_data(chosen.marker.snapshot, primary)
            return
        with self._storage.lock(holder.volume):
            holder.move(DATA, self, DATA, primary)
            holder.create_data()
            holder.remove_if_vacant()
        self.delete_all(_TRASH_PREFIX)
