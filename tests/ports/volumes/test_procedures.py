"""Tests a node's volume procedures on real files, with a crash or a power loss after every primitive operation.

The file `table` in each directory lists the writes that the directory holds. Generation `one` wrote `a`, then `b`. A
move started generation `two`, which wrote `c`. Generation `fork` is a failover from the snapshot that had only `a`, and
wrote `x`.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

import pytest
from attrs import evolve, frozen
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarm.model.ids import Instant
from swarm.model.volumes.markers import (
    DirectoryRole,
    Generation,
    PromotionSource,
    VolumeDirectory,
    VolumeMarker,
    VolumePromotion,
    continue_generation,
    derive_generation,
    start_generation,
)
from swarm.plan.volumes.node_rules import StoredMarker, decode_marker, encode_marker
from swarm.ports.storage import disk
from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import DiskVolumeStorage, FolderEngine, ListedVolume
from swarm.ports.volumes.storage import DATA, INCOMING, ReplicaGone, VolumeError, VolumeInUse, VolumeStorage
from tests.ports.storage.loop_disks import LoopDisk

PRIMARY, REPLICA = DirectoryRole.PRIMARY, DirectoryRole.REPLICA
ONE = start_generation("one")
TWO = continue_generation(ONE, "two")
FORK = derive_generation("fork", [ONE], ["s1"])
NEXT = derive_generation("next", [TWO, FORK], [])
DATE = "2026-12-24"
LOST = f"db.lost-{DATE}"
IN_MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
"""Thousands of renames over existing files are slow on a journaling file system."""
CHANGES = {
    "create_volume",
    "remove_volume",
    "write_note",
    "delete_note",
    "create_directory",
    "rename",
    "copy",
    "delete",
}


@frozen
class Content:
    """The initial state of one directory in a test."""

    name: str
    writes: str
    marker: VolumeMarker | None = None
    is_written_later: bool = False


S1 = Content("_copy-s1", "a", VolumeMarker(REPLICA, ONE, snapshot="s1"))
S2 = Content("_copy-s2", "ab", VolumeMarker(REPLICA, ONE, snapshot="s2"))
S3 = Content("_copy-s3", "ax", VolumeMarker(REPLICA, FORK, snapshot="s3"))
LEFT = Content(DATA, "ab", VolumeMarker(DirectoryRole.SUPERSEDED, ONE, "two"))
LIVE = Content(DATA, "ab", VolumeMarker(PRIMARY, ONE))
MOUNTED = (
    Content(DATA, ""),
    Content(DATA, "u"),
    LIVE,
    LEFT,
    evolve(LEFT, writes="abl", is_written_later=True),
    Content(DATA, "ab", VolumeMarker(DirectoryRole.INCOMING, ONE, "aborted")),
    Content(DATA, "ax", VolumeMarker(PRIMARY, FORK)),
    Content(DATA, "abc", VolumeMarker(PRIMARY, TWO)),
)


class Engine(FolderEngine):
    """A `FolderEngine` that also has running containers and volumes with a driver."""

    users: tuple[str, ...] = ()
    foreign: tuple[ListedVolume, ...] = ()

    def list_volumes(self) -> list[ListedVolume]:
        return [*super().list_volumes(), *self.foreign]

    def find_volume(self, volume: str) -> ListedVolume | None:
        return next((one for one in self.list_volumes() if one.name == volume), None)

    def list_consumers(self, volume: str) -> list[str]:
        return list(self.users) if volume == "db" else []


class Node:
    """A node with the volume `db`."""

    def __init__(self, root: Path, *contents: Content) -> None:
        self.root, self.engine = root, Engine(root)
        self.storage = DiskVolumeStorage(self.engine)
        (root / "db" / DATA).mkdir(parents=True)
        for sequence, content in enumerate(contents):
            self.add(content, sequence)

    def add(self, content: Content, sequence: int = 0) -> None:
        folder = self.root / "db" / content.name
        folder.mkdir(exist_ok=True)
        if content.writes:
            (folder / "table").write_text(content.writes)
        if content.name.startswith(("_copy-", "_part")):  # replicas share what has not changed
            if twin := next(folder.parent.glob("_copy-*/static"), None):
                os.link(twin, folder / "static")
            else:
                (folder / "static").write_text("static")
        if content.marker is not None:
            note = folder.with_name(procedures.get_marker_name(content.name))
            note.write_text(encode_marker(StoredMarker(content.marker, sequence=sequence)))
            if content.is_written_later:
                os.utime(note, (1, 1))

    def path_of(self, directory: VolumeDirectory) -> Path:
        name = f"_copy-{directory.marker.snapshot}" if directory.marker.role is REPLICA else DATA
        return self.root / (directory.set_aside_as or directory.volume) / name

    def read(self) -> list[tuple[VolumeDirectory, str]]:
        """Return each reported directory with its writes."""
        tables = [(one, self.path_of(one) / "table") for one in procedures.scan(self.storage)]
        return [(one, table.read_text() if table.exists() else "") for one, table in tables]

    def summarize(self) -> dict[str, tuple[str, str, str]]:
        """Return the role, token and writes of each directory of `db`, by location."""
        return {
            one.location: (one.marker.role.value, one.token, writes)
            for one, writes in self.read()
            if one.volume == "db"
        }


class Crash(BaseException):
    """A simulated crash, which no procedure can catch."""


class CrashingStorage:
    """A storage wrapper that allows a given number of changes and raises `Crash` on all later ones."""

    def __init__(self, inner: VolumeStorage, changes: int) -> None:
        self._inner, self._left = inner, changes

    def __getattr__(self, name: str) -> Any:
        if name in CHANGES:
            self._left -= 1
            if self._left < 0:
                raise Crash
        return getattr(self._inner, name)


@frozen
class ProcedureCall:
    """A procedure with its arguments."""

    name: str
    run: Callable[[VolumeStorage], object]
    staged: Content | None = None
    """The data received from another node before the call, if any. That node keeps these writes."""


def promote(storage: VolumeStorage, source: PromotionSource, location: str = "", token: str = "") -> None:
    procedures.promote(storage, "db", NEXT, VolumePromotion(source, location, token), {}, DATE)


def finish(storage: VolumeStorage, snapshot: str, source: Generation | None, base: str) -> None:
    procedures.finish_replica(storage, "db", snapshot, source, base=base, quarantine_date=DATE)


MOVE = ProcedureCall(
    "move", lambda it: procedures.install_moved_data(it, "db", TWO, "three", "t", DATE), Content(INCOMING, "abc")
)
ROUND = ProcedureCall("round", lambda it: finish(it, "s9", TWO, "s2"), Content("_part", "abc"))
FAILOVER = ProcedureCall("failover", lambda it: procedures.install_replicas(it, ["db"], "s2", DATE, ["three"]))
SET_ASIDE = ProcedureCall("set aside", lambda it: procedures.quarantine_volume(it, "db", LOST, "one"))
PROMOTE_OLDER = ProcedureCall("promote s1", lambda it: promote(it, PromotionSource.DIRECTORY, "s1", "one"))
ORDERS = (
    MOVE,
    ROUND,
    FAILOVER,
    SET_ASIDE,
    PROMOTE_OLDER,
    ProcedureCall("round of a fork", lambda it: finish(it, "s9", FORK, ""), Content("_part", "ax")),
    ProcedureCall("round of unmarked data", lambda it: finish(it, "s9", None, "s1"), Content("_part", "n")),
    ProcedureCall("failover to s1", lambda it: procedures.install_replicas(it, ["db"], "s1", DATE, ["three"])),
    ProcedureCall("promote new", lambda it: promote(it, PromotionSource.NEW)),
    ProcedureCall("promote empty", lambda it: promote(it, PromotionSource.EMPTY)),
    ProcedureCall("promote in place", lambda it: promote(it, PromotionSource.DIRECTORY, "", "one")),
    ProcedureCall("promote lost", lambda it: (SET_ASIDE.run(it), promote(it, PromotionSource.DIRECTORY, LOST, "one"))),
)


def check_crashes(
    root: Path, contents: list[Content], order: ProcedureCall, lose_power: LoopDisk | None = None
) -> None:
    """Run a procedure with a crash before each of its changes in turn, and repeat it after each crash."""
    contents = [*contents, *filter(None, [order.staged])]
    for changes in count():
        node = Node(root / str(changes), *contents)
        if lose_power:
            lose_power.flush()
        has_crashed = False
        try:
            with suppress(VolumeError):
                order.run(cast("VolumeStorage", CrashingStorage(node.storage, changes)))
        except Crash:
            has_crashed = True
        if lose_power:
            before = node.summarize()
            lose_power.lose_power()
            assert node.summarize() == before, "what a scan reports is durable"
        check_invariants(node, contents, order)
        if order is MOVE:  # a repeated last pass starts from scratch
            procedures.clean_up_move(node.storage, "db")
        if order.staged and not (node.root / "db" / order.staged.name).exists():
            node.add(order.staged)
        with suppress(VolumeError):
            order.run(node.storage)
        check_invariants(node, contents, order)
        if changes == 0:
            expected = node.summarize()[""]
        assert node.summarize().get("") == expected, "a crash does not change the outcome"
        if not has_crashed:
            return


def check_invariants(node: Node, contents: list[Content], order: ProcedureCall) -> None:
    found = node.read()
    elsewhere = order.staged.writes if order.staged else ""
    kept = [elsewhere, *(writes for _, writes in found)]
    for content in contents:
        assert any(writes.startswith(content.writes) for writes in kept), f"{content} is lost: {found}"
    for directory, writes in found:
        marker = directory.marker
        if marker.generation not in (None, NEXT):
            known = {one.writes for one in contents if one.marker and one.marker.generation == marker.generation}
            is_new = marker.snapshot == "s9" or (order is MOVE and marker.successor == "three")
            assert writes in ({elsewhere} if is_new else known), f"{marker} is on other data"
        if marker.role is not REPLICA and (static := node.path_of(directory) / "static").exists():
            assert static.stat().st_nlink == 1, "a task could write to a replica"


@pytest.fixture(autouse=True)
def skip_syncs(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the tests with a power loss need the syncs, which are slow on a busy disk."""
    if "loop_disk" not in request.fixturenames:
        monkeypatch.setattr(os, "fsync", lambda descriptor: None)
        monkeypatch.setattr(disk, "sync_file_system", lambda path: None)


@pytest.mark.parametrize("order", ORDERS, ids=lambda order: order.name)
@settings(max_examples=8, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(mounted=st.sampled_from(MOUNTED), omitted=st.sets(st.sampled_from([S1, S2, S3]), max_size=2))
def test_no_crash_loses_or_mislabels_data(order: ProcedureCall, mounted: Content, omitted: set[Content]) -> None:
    with TemporaryDirectory(dir=IN_MEMORY) as root:
        check_crashes(Path(root), [*(one for one in (S1, S2, S3) if one not in omitted), mounted], order)


@pytest.mark.parametrize(
    ("order", "contents"),
    [(MOVE, [LEFT]), (ROUND, [S1, S2]), (SET_ASIDE, [LIVE]), (PROMOTE_OLDER, [S1, S2])],
    ids=["move", "round", "set aside", "promote"],
)
def test_no_power_loss_loses_or_mislabels_data(
    order: ProcedureCall, contents: list[Content], loop_disk: LoopDisk
) -> None:
    check_crashes(loop_disk.path, contents, order, loop_disk)


def test_source_on_a_full_disk_can_be_superseded(loop_disk: LoopDisk) -> None:
    node = Node(loop_disk.path, Content(DATA, "ab"))
    promote(node.storage, PromotionSource.UNMARKED)
    for size in (1 << 20, 1 << 12):
        with pytest.raises(OSError) as full, (loop_disk.path / f"db/_data/{size}").open("wb", buffering=0) as file:
            while True:
                file.write(os.urandom(size))
        assert full.value.errno == errno.ENOSPC
        loop_disk.flush()
    procedures.start_final_pass(node.storage, "db")
    procedures.finish_final_pass(node.storage, "db")
    procedures.supersede(node.storage, "db", "next", "after")
    assert node.summarize()[""] == ("superseded", "next", "ab")


@pytest.mark.parametrize(
    ("mounted", "is_kept"), list(zip(MOUNTED[:7], [False, True, True, False, True, False, True], strict=True))
)
def test_move_deletes_only_data_that_it_supersedes(mounted: Content, is_kept: bool, tmp_path: Path) -> None:
    node = Node(tmp_path, mounted, Content(INCOMING, "abc"))
    MOVE.run(node.storage)
    found = node.summarize()
    assert found.pop("") == ("incoming", "two", "abc")
    assert [writes for _, _, writes in found.values()] == [mounted.writes] * is_kept


def test_current_primary_is_never_displaced(tmp_path: Path) -> None:
    node = Node(tmp_path, S2, MOUNTED[-1], Content(INCOMING, "abc"))
    before = node.summarize()
    for order in (MOVE, FAILOVER):
        with pytest.raises(VolumeError, match="not older than the incoming data"):
            order.run(node.storage)
    assert SET_ASIDE.run(node.storage) == "" and procedures.quarantine_volume(node.storage, "db", LOST) == ""
    procedures.promote(node.storage, "db", ONE, VolumePromotion(PromotionSource.EMPTY), {}, DATE)
    promote(node.storage, PromotionSource.NEW)
    assert node.summarize() == before


def test_data_in_use_by_container_is_never_displaced(tmp_path: Path) -> None:
    node = Node(tmp_path, S1, S2, LEFT, Content(INCOMING, "abc"))
    node.engine.users, before = ("backup",), node.summarize()
    for run in (
        *(order.run for order in (MOVE, FAILOVER, SET_ASIDE, PROMOTE_OLDER)),
        lambda it: promote(it, PromotionSource.EMPTY),
        lambda it: promote(it, PromotionSource.NEW),
        lambda it: procedures.delete(it, "db", "", "one", is_forced=True),
    ):
        with pytest.raises(VolumeError, match="backup"):
            run(node.storage)
    assert node.summarize() == before
    promote(node.storage, PromotionSource.DIRECTORY, token="two")  # only the marker changes
    assert node.summarize()[""] == ("primary", "next", "ab")


def test_rotation_keeps_previous_replica_and_quarantines_diverged_ones(tmp_path: Path) -> None:
    node = Node(tmp_path, S1, S3, S2, Content("_part", "abc"))
    ROUND.run(node.storage)
    assert node.summarize() == {
        "": ("unmarked", "", ""),
        "s2": ("replica", "one", "ab"),
        "s9": ("replica", "two", "abc"),
        LOST: ("superseded", "fork", "ax"),
    }


@pytest.mark.parametrize(("base", "expected"), [("new", {"", "new", "s9"}), ("", {"", "s9", LOST, f"{LOST}-2"})])
def test_released_replicas_are_deleted_only_by_a_round_with_a_base(
    base: str, expected: set[str], tmp_path: Path
) -> None:
    node = Node(tmp_path, Content("_copy-old", "a"), Content("_copy-new", "ab"), Content("_part", "abc"))
    finish(node.storage, "s9", TWO, base)
    assert node.summarize().keys() == expected


def test_failover_can_be_repeated_with_another_successor(tmp_path: Path) -> None:
    node = Node(tmp_path, S1, S2)
    FAILOVER.run(node.storage)
    procedures.install_replicas(node.storage, ["db"], "s2", DATE, ["next"])
    ((directory, writes),) = node.read()
    assert (directory.marker, writes) == (VolumeMarker(DirectoryRole.INCOMING, ONE, "next", "s2"), "ab")
    promote(node.storage, PromotionSource.DIRECTORY, token="next")
    procedures.install_replicas(node.storage, ["db"], "s2", DATE, ["next"])  # late
    with pytest.raises(ReplicaGone):
        FAILOVER.run(node.storage)
    assert node.summarize() == {"": ("primary", "next", "ab")}


def test_quarantined_data_can_be_promoted(tmp_path: Path) -> None:
    node = Node(tmp_path, LIVE)
    assert SET_ASIDE.run(node.storage) == SET_ASIDE.run(node.storage) == LOST
    promote(node.storage, PromotionSource.DIRECTORY, LOST, "one")
    assert node.summarize() == {"": ("primary", "next", "ab")} and os.listdir(tmp_path) == ["db"]


def test_promotion_refuses_other_data_and_creates_nothing(tmp_path: Path) -> None:
    node = Node(tmp_path, LEFT)
    for source, token in (
        (PromotionSource.UNMARKED, ""),
        (PromotionSource.DIRECTORY, ""),
        (PromotionSource.DIRECTORY, "fork"),
    ):
        with pytest.raises(VolumeError, match="is not what the managers expect"):
            promote(node.storage, source, token=token)
    shutil.rmtree(tmp_path / "db")
    with pytest.raises(VolumeError, match="not on this node"):
        promote(node.storage, PromotionSource.UNMARKED)
    assert not os.listdir(tmp_path)
    promote(node.storage, PromotionSource.NEW)
    assert node.summarize() == {"": ("primary", "next", "")}


def test_supersede_refuses_writes_that_the_last_pass_may_have_missed(tmp_path: Path) -> None:
    node = Node(tmp_path, LIVE)
    procedures.start_final_pass(node.storage, "db")
    os.utime(tmp_path / "db/_last-pass", (1, 1))
    with pytest.raises(VolumeError, match="written to after the final copy pass"):
        procedures.supersede(node.storage, "db", "one", "two")
    procedures.start_final_pass(node.storage, "db")
    node.engine.users = ("backup",)
    with pytest.raises(VolumeInUse):
        procedures.supersede(node.storage, "db", "one", "two")
    node.engine.users = ()
    with pytest.raises(VolumeError, match="not the generation that the managers expect"):
        procedures.supersede(node.storage, "db", "fork", "two")
    for _ in range(2):
        procedures.supersede(node.storage, "db", "one", "two")
    assert node.read()[0][0].marker == LEFT.marker
    procedures.check_send_source(node.storage, "db", ONE, "two")
    with pytest.raises(VolumeError, match="not as primary"):
        procedures.check_send_source(node.storage, "db", ONE, "another move")


@pytest.mark.parametrize("mounted", [MOUNTED[1], LIVE, MOUNTED[4]])
def test_deleting_unique_data_needs_force(mounted: Content, tmp_path: Path) -> None:
    node, token = Node(tmp_path, S1, mounted), "one" if mounted.marker else ""
    with pytest.raises(VolumeError, match="can be deleted only by force"):
        procedures.delete(node.storage, "db", "", token)
    with pytest.raises(VolumeError, match="is not what the managers expect"):
        procedures.delete(node.storage, "db", "", "fork", is_forced=True)
    procedures.delete(node.storage, "db", "", token, is_forced=True)
    assert node.summarize() == {"": ("unmarked", "", ""), "s1": ("replica", "one", "a")}
    for _ in range(2):
        procedures.delete(node.storage, "db", "s1", "one")
    assert node.summarize() == {"": ("unmarked", "", "")}


def test_scan_reads_the_files_of_earlier_releases(tmp_path: Path) -> None:
    node = Node(tmp_path, Content(DATA, "ab"), Content("_copy-old", "a"))
    (tmp_path / "db/_replaceable").touch()
    shutil.copytree(tmp_path / "db/_data", tmp_path / f"{LOST}-2/_data")
    assert node.summarize() == {
        "": ("superseded", "", "ab"),
        "old": ("replica", "", "a"),
        f"{LOST}-2": ("superseded", "", "ab"),
    }
    os.utime(tmp_path / "db/_replaceable", (1, 1))
    assert node.summarize()[""] == ("unmarked", "", "ab")


def test_scan_reports_opaque_volumes_but_no_anonymous_or_missing_ones(tmp_path: Path) -> None:
    node = Node(tmp_path, LIVE)
    shutil.rmtree(tmp_path / "db/_data")
    node.engine.foreign = (
        ListedVolume("nfs", None),
        ListedVolume("unseen", tmp_path / "missing/_data"),
        ListedVolume("f" * 64, None, is_anonymous=True),
    )
    opaque = VolumeMarker(DirectoryRole.OPAQUE)
    assert procedures.scan(node.storage) == (VolumeDirectory("nfs", opaque), VolumeDirectory("unseen", opaque))


def test_scan_caches_sizes_and_measures_primary_only_on_request(tmp_path: Path) -> None:
    node, cache = Node(tmp_path, S1, LIVE), procedures.ScanCache()

    def measure(**options: Any) -> list[int]:
        return [one.size_bytes for one in procedures.scan(node.storage, cache, **options)]

    assert measure(is_quick=True) == [0, 0]
    assert measure() == [0, 7]
    assert measure(volumes_to_measure=["db"]) == [2, 7]
    for name in (DATA, S1.name):
        (tmp_path / "db" / name / "table").write_text("longer")
    assert measure(volumes_to_measure=["db"], is_quick=True) == [2, 7]
    assert measure() == [0, 7]
    assert measure(volumes_to_measure=["db"]) == [6, 7]


@given(st.data())
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_damaged_marker_is_never_a_primary(data: st.DataObject) -> None:
    stored = StoredMarker(VolumeMarker(PRIMARY, TWO, "next", "s1", Instant(1.5)), "db", 3)
    text = encode_marker(stored)
    assert decode_marker(text) == stored
    torn = st.integers(0, len(text) - 2).map(lambda size: text[:size])
    damaged = decode_marker(data.draw(torn | st.text() | st.just(text.replace('"version": 1', '"version": 2'))))
    assert damaged.marker.role is DirectoryRole.SUPERSEDED and damaged.is_protected


def fail_to_list(monkeypatch: pytest.MonkeyPatch, path: Path, code: int) -> None:
    scandir = os.scandir

    def failing(wanted: Any) -> Any:
        if wanted == path:
            raise OSError(code, os.strerror(code))
        return scandir(wanted)

    monkeypatch.setattr(os, "scandir", failing)


def test_io_error_on_one_volume_does_not_hide_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path, LIVE)
    node.engine.create_volume("broken", {})
    fail_to_list(monkeypatch, tmp_path / "broken" / DATA, errno.EIO)
    roles = {one.volume: one.marker.role for one in procedures.scan(node.storage)}
    assert roles == {"broken": DirectoryRole.UNREADABLE, "db": PRIMARY}
    with pytest.raises(OSError, match="Input/output error"):
        procedures.scan(node.storage, volumes=["broken"])


def test_data_that_only_the_container_may_list_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With a rootless engine, the daemon owns the volume's folder, but PostgreSQL takes ownership of `_data`."""
    node = Node(tmp_path, LIVE)
    fail_to_list(monkeypatch, tmp_path / "db" / DATA, errno.EACCES)
    (directory,) = procedures.scan(node.storage, volumes=["db"])
    assert directory.marker == LIVE.marker and not directory.is_empty
