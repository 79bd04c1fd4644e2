"""Tests the snapshots that backups and exports read, with real files and a fake engine."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgpack
import pytest
import trio
from xxhash import xxh3_128_digest

from swarm.model.ids import Instant
from swarm.model.volumes.markers import PromotionSource, VolumePromotion, start_generation
from swarm.ports.clock import SystemClock
from swarm.ports.storage import disk
from swarm.ports.volumes import local_snapshot, procedures, replica_records, tree_copy, tree_files, upload_records
from swarm.ports.volumes.disk import DiskVolumeStorage, FolderEngine
from swarm.ports.volumes.tree_copy import TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver
from swarm.transfer import messages as api
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import FailureKind, GetSnapshotProgress
from swarm.transfer.volumes import capture
from swarm.transfer.volumes.access import EngineVolumes
from swarm.transfer.volumes.execution import catch_volume_errors
from swarm.transfer.volumes.pauses import ContainerPauses, PauseFile
from swarm.transfer.volumes.snapshot_files import DiskSnapshotFiles
from swarm.transfer.volumes.snapshots import VolumeSnapshots
from tests.ports.storage.loop_disks import LoopDisk, loop_disk
from tests.transfer.outcomes import expect_failure
from tests.transfer.volumes.test_replication import Engine

__all__ = ["loop_disk"]

VOLUMES = ("data", "log")
GENERATIONS: dict[str, Any] = {name: start_generation(f"{name}-1") for name in VOLUMES}
UPDATE = api.UpdateBackupSnapshot(VOLUMES, GENERATIONS)
MIB = 1 << 20


@pytest.fixture(autouse=True)
def trust_new_timestamps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let passes skip files that are only 20 ms old, so that the tests cover the incremental path."""
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", 20_000_000)


class Node(Engine):
    """The primary node of the volumes `data` and `log`."""

    def __init__(self, root: Path) -> None:
        super().__init__(root / "volumes")
        self.on_pause: Callable[[], object] = lambda: None
        self.on_unpause: Callable[[], object] = lambda: None
        self.storage = DiskVolumeStorage(FolderEngine(self.root))
        self.root.mkdir()
        for name in VOLUMES:
            procedures.promote(self.storage, name, GENERATIONS[name], VolumePromotion(PromotionSource.NEW), {}, "day")
        self.data, self.log = (self.root / name / "_data" for name in VOLUMES)
        self.copy = self.root / "data/_snapshot"
        (self.data / "table").write_bytes(b"one")
        (self.log / "wal").write_bytes(b"1")
        self.restart()

    def restart(self) -> None:
        """Replace the transfer process."""
        engine = cast("LocalEngine", self)
        pauses = ContainerPauses(engine, PauseFile(self.root.with_name("paused")))
        files = DiskSnapshotFiles(capture.ChangeCapture(engine, pauses))
        self.snapshots = VolumeSnapshots(EngineVolumes(engine), files, SystemClock())

    async def pause(self, container: str) -> None:
        self.on_pause()
        await super().pause(container)

    async def unpause(self, container: str) -> None:
        await super().unpause(container)
        self.on_unpause()

    async def ask(self, request: Any) -> Any:
        result = await catch_volume_errors(self.snapshots.handle, request)
        assert not self.paused or isinstance(request, GetSnapshotProgress)  # progress is polled during a snapshot
        return result

    def list_snapshots(self) -> list[str]:
        return sorted(str(path.relative_to(self.root)) for path in self.root.glob("*/_snapshot*"))

    def replicate(self, snapshot: str, base: str = "") -> None:
        """Store the volumes' current data as replicas, as a replication round does."""
        for name in VOLUMES:
            data = self.root / name / "_data"
            part, _ = replica_records.create_partial_replica(data, base)
            if not base:
                self.senders = {**getattr(self, "senders", {}), name: TreeSender(data)}
            sender = self.senders[name]
            receiver = TreeReceiver(part, max(0, sender.number))
            for chunk in sender.generate_chunks(receiver.number):
                receiver.write(chunk)
            taken_at = Instant(SystemClock().now() - 30)
            procedures.finish_replica(
                self.storage, name, snapshot, GENERATIONS[name], base=base, quarantine_date="day", snapshot_at=taken_at
            )


def read_tree(root: Path | str) -> dict[str, object]:
    """Return everything about a tree that a backup must preserve."""
    tree: dict[str, object] = {}
    for entry in tree_files.walk(Path(root)):
        path, info = Path(root, entry.name), entry.info
        content = os.readlink(path) if path.is_symlink() else path.read_bytes() if path.is_file() else None
        tree[entry.name] = content, info.st_mode, info.st_uid, info.st_gid, info.st_mtime_ns
    return tree


def overwrite_invisibly(path: Path, data: bytes) -> None:
    """Change the start of a file, and keep its size and modification time."""
    info = path.stat()
    with path.open("r+b") as file:
        file.write(data)
    os.utime(path, ns=(info.st_atime_ns, info.st_mtime_ns))


def add_varied_entries(root: Path) -> None:
    (root / "base").mkdir(0o750)
    (root / "base/large").write_bytes(os.urandom(MIB))
    (root / "current").symlink_to("base")
    if not os.geteuid():
        for path in (root, root / "base", root / "current", root / "base/large"):
            os.chown(path, 999, 998, follow_symlinks=False)


def get_identity(path: Path) -> tuple[int, ...]:
    """Return the fields by which restic decides that a file is unchanged."""
    info = path.stat()
    return info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns


async def test_snapshot_has_all_volumes_as_they_were_during_the_pause(tmp_path: Path) -> None:
    node, expected = Node(tmp_path), {}
    add_varied_entries(node.data)

    def write_before_pause() -> None:
        (node.data / "table").write_bytes(b"two")
        (node.log / "wal").write_bytes(b"12")
        expected.update(data=read_tree(node.data), log=read_tree(node.log))

    node.on_pause, node.on_unpause = write_before_pause, lambda: (node.log / "wal").write_bytes(b"123")
    held = await node.ask(UPDATE)
    assert held.directories == {"data": str(node.copy / "data"), "log": str(node.copy / "log")}
    assert {name: read_tree(path) for name, path in held.directories.items()} == expected
    assert node.pauses == 1 and not node.snapshots.has_work


async def test_update_after_restart_touches_only_changed_files(tmp_path: Path) -> None:
    node = Node(tmp_path)
    add_varied_entries(node.data)
    await trio.sleep(0.03)
    await node.ask(UPDATE)
    large, table = (get_identity(node.copy / "data" / name) for name in ("base/large", "table"))
    overwrite_invisibly(node.data / "table", b"two")
    (node.log / "wal").rename(node.log / "wal2")
    node.restart()
    await node.ask(UPDATE)
    assert read_tree(node.copy / "data") == read_tree(node.data) and read_tree(node.copy / "log") == read_tree(node.log)
    assert get_identity(node.copy / "data/base/large") == large, "restic would read the file again"
    assert get_identity(node.copy / "data/table") != table, "restic would skip the file"


async def test_update_after_reboot_finds_a_write_whose_timestamps_were_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(tmp_path)
    # Every file keeps its stamp, as after a power failure that follows an overwrite and `fdatasync`.
    read_stamp = tree_copy.read_change_stamp
    monkeypatch.setattr(tree_copy, "read_change_stamp", lambda *args, **kwargs: (*read_stamp(*args, **kwargs)[:0], 1))
    await node.ask(UPDATE)
    wal = get_identity(node.copy / "log/wal")
    overwrite_invisibly(node.data / "table", b"two")
    monkeypatch.setattr(disk, "read_boot_id", lambda: "another boot")
    node.restart()
    await node.ask(UPDATE)
    assert (node.copy / "data/table").read_bytes() == b"two"
    assert get_identity(node.copy / "log/wal") == wal, "restic would read the file again"


@pytest.mark.parametrize("damage", ["no index", "torn index", "missing file", "edited file"])
async def test_damaged_copy_is_repaired(tmp_path: Path, damage: str) -> None:
    node = Node(tmp_path)
    add_varied_entries(node.data)
    await node.ask(UPDATE)
    large, index = node.copy / "data/base/large", node.copy / ".index"
    if damage == "no index":
        overwrite_invisibly(large, b"half of an update")
        index.unlink()
    elif damage == "torn index":
        index.write_bytes(index.read_bytes()[:-5])
    elif damage == "missing file":
        large.unlink()
    else:
        large.write_bytes(bytes(MIB))
    os.utime(node.data / "base/large")  # the pass sends only the blocks that it believes to differ
    await node.ask(UPDATE)
    assert read_tree(node.copy / "data") == read_tree(node.data)


async def test_snapshot_is_retried_if_a_container_starts(tmp_path: Path) -> None:
    node = Node(tmp_path)

    def start_container() -> None:
        node.users, node.on_unpause = ["db.1.y"], lambda: None
        (node.data / "table").write_bytes(b"two")

    node.on_unpause = start_container
    await node.ask(UPDATE)
    assert node.pauses == 2 and read_tree(node.copy / "data") == read_tree(node.data)
    node.on_unpause = lambda: setattr(node, "users", [node.users[0] + "x"])
    assert "started or stopped" in expect_failure(await node.ask(UPDATE)).text


async def test_long_pause_is_abandoned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path)
    monkeypatch.setattr(capture, "CONTAINER_PAUSE_MAX_S", 0.0)
    assert expect_failure(await node.ask(UPDATE)).kind is FailureKind.PAUSE_TOO_LONG and node.pauses == 1


async def test_snapshot_of_unused_volumes_is_not_limited_like_a_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(tmp_path)
    node.users = []
    monkeypatch.setattr(capture, "CONTAINER_PAUSE_MAX_S", 0.0)
    await node.ask(UPDATE)
    assert read_tree(node.copy / "data") == read_tree(node.data)


async def test_backup_is_told_the_number_of_files_that_exhausted_the_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(tmp_path)
    await trio.sleep(0.03)
    await node.ask(UPDATE)
    monkeypatch.setattr(capture, "CONTAINER_PAUSE_MAX_S", 0.0)
    monkeypatch.setattr(replica_records, "MANY_FILES_MIN", 2)
    failure = expect_failure(await node.ask(UPDATE))
    assert failure.kind is not FailureKind.PAUSE_TOO_LONG, "the backup job would blame the changes"
    assert failure.text.startswith("2 files are too many") and node.pauses == 2


@pytest.mark.parametrize("is_released_index", [False, True])
async def test_pause_after_a_restart_opens_no_unchanged_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_released_index: bool
) -> None:
    node, index = Node(tmp_path), tmp_path / "volumes/data/_snapshot/.index"
    await trio.sleep(0.03)
    await node.ask(UPDATE)
    table = get_identity(node.copy / "data/table")
    if is_released_index:
        _, (boot_id, rows) = msgpack.unpackb(index.read_bytes()[16:])
        for row in rows.values():
            row[2] = [file[:4] for file in row[2]]
        body = msgpack.packb((2, (boot_id, rows)))
        index.write_bytes(xxh3_128_digest(body) + body)
    node.restart()
    monkeypatch.setattr(local_snapshot, "DIRECT_CAPTURE_BYTES_MAX", 0)
    monkeypatch.setattr(tree_copy.SendPass, "_send_blocks", lambda *args: pytest.fail("a file is read"))
    node.on_pause = lambda: monkeypatch.setattr(tree_copy, "read_change_stamp", lambda *args: pytest.fail("opened"))
    await node.ask(UPDATE)
    assert read_tree(node.copy / "data") == read_tree(node.data) and get_identity(node.copy / "data/table") == table


async def test_cancellation_during_the_pause_unpauses_and_leaves_nothing(tmp_path: Path) -> None:
    node = Node(tmp_path)
    with trio.CancelScope() as scope:
        node.on_pause = scope.cancel
        await node.ask(api.HoldSnapshot("e1", VOLUMES, GENERATIONS))
    assert scope.cancelled_caught and node.pauses == 1 and not node.paused
    assert not node.list_snapshots() and not node.snapshots.has_work


async def test_generation_is_verified_before_and_after(tmp_path: Path) -> None:
    node = Node(tmp_path)
    other = api.UpdateBackupSnapshot(VOLUMES, GENERATIONS | {"log": start_generation("other")})
    assert "not the generation" in expect_failure(await node.ask(other)).text
    assert not node.pauses and not node.list_snapshots()
    node.on_unpause = (node.root / "log" / procedures.get_marker_name("_data")).unlink
    assert "deleted and recreated" in expect_failure(await node.ask(UPDATE)).text


def fake_free_space(monkeypatch: pytest.MonkeyPatch, get_free_bytes: Callable[[], int]) -> None:
    def statvfs(path: Path) -> SimpleNamespace:
        return SimpleNamespace(f_files=0, f_favail=0, f_frsize=1, f_blocks=100 * MIB, f_bavail=get_free_bytes())

    monkeypatch.setattr(os, "statvfs", statvfs)
    monkeypatch.setattr(tree_files, "try_reflink", lambda source, target: False)


async def test_snapshot_that_cannot_fit_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node, free_bytes = Node(tmp_path), MIB
    add_varied_entries(node.data)
    fake_free_space(monkeypatch, lambda: free_bytes)
    assert expect_failure(await node.ask(UPDATE)).kind is FailureKind.NO_SPACE
    assert not node.pauses and not node.list_snapshots()
    free_bytes = 10 * MIB
    await node.ask(UPDATE)
    free_bytes = 2 * MIB
    assert isinstance(await node.ask(UPDATE), api.SnapshotHeld), "the existing copy needs no more space"


@pytest.mark.parametrize("cause", ["reserve", "spool"])
async def test_full_disk_deletes_the_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cause: str) -> None:
    def fail(*arguments: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    node = Node(tmp_path)
    if cause == "reserve":
        fake_free_space(monkeypatch, lambda: MIB if (node.copy / "data/table").exists() else 50 * MIB)
    else:
        monkeypatch.setattr(replica_records, "capture_snapshots", fail)
        monkeypatch.setattr(capture, "LONG_PAUSE_THRESHOLD_S", 0.0)
    assert "would fill the disk" in expect_failure(await node.ask(UPDATE)).text
    assert not node.list_snapshots()


async def test_export_and_backup_do_not_affect_each_other(tmp_path: Path) -> None:
    node = Node(tmp_path)
    add_varied_entries(node.data)
    await trio.sleep(0.03)
    await node.ask(UPDATE)
    uploading = read_tree(node.data)
    (node.data / "table").write_bytes(b"two")
    export, exported = await node.ask(api.HoldSnapshot("e1", VOLUMES, GENERATIONS)), read_tree(node.data)
    assert read_tree(node.copy / "data") == uploading and node.snapshots.has_work
    assert (node.copy / "data/base/large").samefile(Path(export.directories["data"], "base/large"))
    overwrite_invisibly(node.data / "base/large", b"changed")
    (node.data / "base/large").chmod(0o600)
    await node.ask(UPDATE)
    assert read_tree(node.copy / "data") == read_tree(node.data)
    await node.ask(api.DeleteUnneededSnapshots((), ()))
    assert read_tree(export.directories["data"]) == exported
    await node.ask(api.ReleaseSnapshot("e1", VOLUMES))
    assert not node.list_snapshots() and not node.snapshots.has_work
    assert "only letters" in expect_failure(await node.ask(api.ReleaseSnapshot("../_data", VOLUMES))).text


async def test_only_unneeded_snapshots_are_deleted(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.replicate("m1")
    scanned = procedures.scan(node.storage)
    await node.ask(api.UpdateBackupSnapshot(("log",), GENERATIONS))
    for request in (UPDATE, api.HoldSnapshot("e1", VOLUMES), api.LinkReplicas(VOLUMES, "m1", GENERATIONS, "r")):
        await node.ask(request)
    assert node.list_snapshots() == ["data/_snapshot", "data/_snapshot-held-e1", "data/_snapshot-replica"]
    assert procedures.scan(node.storage) == scanned
    node.restart()
    await node.snapshots.delete_abandoned_holds()
    await node.ask(api.DeleteUnneededSnapshots((), VOLUMES))
    assert node.list_snapshots() == ["data/_snapshot", "data/_snapshot-replica"], "restic may still be reading them"
    await node.ask(api.DeleteUnneededSnapshots(VOLUMES, ()))
    assert node.list_snapshots() == ["data/_snapshot"]
    await node.ask(api.DeleteUnneededSnapshots((), ()))
    assert not node.list_snapshots() and procedures.scan(node.storage) == scanned


async def test_linked_replica_survives_later_rounds_and_a_failover(tmp_path: Path) -> None:
    node = Node(tmp_path)
    add_varied_entries(node.data)
    await trio.sleep(0.03)
    node.replicate("m1")
    expected, held = read_tree(node.data), await node.ask(api.LinkReplicas(VOLUMES, "m1", GENERATIONS, "r"))
    assert 30 <= held.age_s < 90 and not node.pauses
    overwrite_invisibly(node.data / "table", b"two")
    node.replicate("m2", "m1")
    (node.data / "table").chmod(0o600)
    node.replicate("m3", "m2")
    assert not (node.root / "data/_copy-m1").exists()
    node.users = []
    (node.root / "data" / procedures.get_marker_name("_data")).unlink()
    procedures.install_replicas(node.storage, ["data"], "m3", "day", ["next"])
    overwrite_invisibly(node.data / "base/large", b"written by the new primary")
    assert read_tree(held.directories["data"]) == expected
    await node.ask(api.UnlinkReplicas(VOLUMES, "r"))
    assert not node.list_snapshots() and not node.snapshots.has_work


async def test_missing_or_foreign_replica_is_refused(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.replicate("m1")
    other = api.LinkReplicas(VOLUMES, "m1", GENERATIONS | {"log": start_generation("other")}, "r")
    assert "not the generation" in expect_failure(await node.ask(other)).text
    shutil.rmtree(node.root / "log/_copy-m1")
    failure = expect_failure(await node.ask(api.LinkReplicas(VOLUMES, "m1", GENERATIONS, "r")))
    assert failure.kind is FailureKind.REPLICA_GONE and not node.list_snapshots() and not node.snapshots.has_work


async def upload_replica(node: Node, replica: str, uploaded_as: str, repository: str = "r") -> str:
    """Link and unlink a replica, and return the verified parent."""
    held = await node.ask(api.LinkReplicas(VOLUMES, replica, GENERATIONS, repository))
    await node.ask(api.UnlinkReplicas(VOLUMES, repository, uploaded_as))
    return str(held.verified_parent)


async def test_parent_is_the_last_successful_upload_to_the_repository(loop_disk: LoopDisk) -> None:
    node = Node(loop_disk.path)
    node.replicate("m1")
    assert await upload_replica(node, "m1", "first") == ""
    node.restart()
    assert await upload_replica(node, "m1", "") == "first"
    assert await upload_replica(node, "m1", "elsewhere", "other") == ""
    assert await upload_replica(node, "m1", "second") == "first"
    assert await upload_replica(node, "m1", "third") == "second"


@pytest.mark.needs("ext4")
@pytest.mark.parametrize("loop_disk", ["ext4"], indirect=True)
def test_reused_inode_number_is_detected(loop_disk: LoopDisk) -> None:
    root, record = loop_disk.path / "tree", loop_disk.path / "record"
    root.mkdir()
    (root / "table").write_bytes(b"one")
    before = (root / "table").stat()
    upload_records.record_upload(record, "first", upload_records.read_inode_generations(root) or {})
    (root / "table").unlink()
    (root / "table").write_bytes(b"two")
    os.utime(root / "table", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert (root / "table").stat().st_ino == before.st_ino
    assert upload_records.find_verified_parent(record, upload_records.read_inode_generations(root) or {}) == ""


async def test_large_files_are_cloned_where_possible(loop_disk: LoopDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    def get_free_bytes() -> int:
        loop_disk.flush()
        return shutil.disk_usage(loop_disk.path).free

    node = Node(loop_disk.path)
    (node.data / "large").write_bytes(os.urandom(8 * MIB))
    os.link(node.data / "large", node.data / "twin")
    free_bytes = get_free_bytes()
    await node.ask(UPDATE)
    node.on_pause = lambda: overwrite_invisibly(node.data / "large", b"changed")
    await node.ask(UPDATE)
    assert (free_bytes - get_free_bytes() < 4 * MIB) == (loop_disk.file_system != "ext4")
    loop_disk.lose_power()
    assert read_tree(node.copy / "data") == read_tree(node.data)
    # The blocks of a cloned file are unknown, so even zeros must be sent once cloning fails.
    monkeypatch.setattr(tree_files, "try_reflink", lambda source, target: False)
    node.on_pause = lambda: overwrite_invisibly(node.data / "large", bytes(MIB))
    await node.ask(UPDATE)
    assert read_tree(node.copy / "data") == read_tree(node.data)


def test_steps_return_to_the_caller_regularly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_snapshot, "STEP_BATCH_S", 0.0)
    steps = (None for _ in range(2))
    assert [local_snapshot.run_steps(steps) for _ in range(3)] == [False, False, True]
