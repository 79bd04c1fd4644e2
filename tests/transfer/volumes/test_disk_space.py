"""Checks that a move or replication is rejected before it fills the target's disk, and never if the data fits."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarm.http.values import HttpRequest
from swarm.plan.volumes.disk_room import LAST_RESERVE
from swarm.ports.volumes import free_space, tree_copy, tree_files
from swarm.transfer.messages import Done
from tests.transfer.outcomes import expect_failure, is_failure
from tests.transfer.volumes import test_migration as moves
from tests.transfer.volumes import test_replication as copies

MIB = 1 << 20
RESERVE_BYTES = LAST_RESERVE.size_bytes


def used_bytes(folder: Path) -> int:
    files = {info.st_ino: info.st_blocks for info in (path.lstat() for path in folder.rglob("*") if path.is_file())}
    return 512 * sum(files.values())


class Disk:
    """A fake of the kernel's statistics for the receiver's file system. `size_bytes` is what it has above its reserve."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder, self.size_bytes, self._mounts = folder / "there", 2 * MIB, folder / "mountinfo"
        self.be("ext4")
        monkeypatch.setattr(free_space, "MOUNTINFO_PATH", self._mounts)
        monkeypatch.setattr(os, "statvfs", self._statvfs)

    def be(self, kind: str) -> None:
        device = self._mounts.parent.stat().st_dev
        self._mounts.write_text(f"1 0 {os.major(device)}:{os.minor(device)} / / rw - {kind} /dev/disk rw\n")

    def _statvfs(self, path: object) -> SimpleNamespace:
        free = max(0, self.size_bytes + RESERVE_BYTES - used_bytes(self.folder))
        return SimpleNamespace(
            f_frsize=1, f_blocks=1 << 40, f_bfree=free + 50 * MIB, f_bavail=free, f_files=0, f_favail=0
        )


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    return Disk(tmp_path, monkeypatch)


def write_table(folder: Path, size_bytes: int, name: str = "data/_data/table") -> Path:
    (folder / "here" / name).write_bytes(os.urandom(size_bytes))
    return folder / "here" / name


async def test_move_is_rejected_before_writing_and_succeeds_once_it_fits(tmp_path: Path, disk: Disk) -> None:
    async with moves.pair(tmp_path) as them:
        data = write_table(tmp_path, 3 * MIB).read_bytes()
        for _ in range(2):
            error = expect_failure(await them.take()).text
            assert (
                f"not enough disk space in {tmp_path}/there/data: volume data needs up to 3 MiB, but only 2 MiB is free"
                in error
            )
            assert "`swarm volume move data NODE`" in error and used_bytes(disk.folder) == 0
        disk.size_bytes = 3 * MIB
        assert await them.take() == await them.take("last") == Done()
        assert (tmp_path / "there/data/_data/table").read_bytes() == data


@pytest.mark.parametrize("kind", ["holes", "zeros", "reserved", "names", "link"])
async def test_data_that_needs_no_space_on_target_is_not_counted(kind: str, tmp_path: Path, disk: Disk) -> None:
    async with moves.pair(tmp_path) as them:
        path = write_table(tmp_path, MIB)
        with path.open("ab") as file:
            if kind == "holes":
                file.truncate(20 * MIB)
            elif kind == "zeros":
                file.write(bytes(5 * MIB))
            elif kind == "reserved":
                os.posix_fallocate(file.fileno(), 0, 5 * MIB)
            elif kind == "link":
                path.with_name("link").symlink_to(write_table(tmp_path, 3 * MIB, "outside"))
        for number in range(3) if kind == "names" else ():
            os.link(path, path.with_name(f"name{number}"))
        assert await them.take() == await them.take("last") == Done()
        assert (tmp_path / "there/data/_data/table").read_bytes() == path.read_bytes()


@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_already_received_data_needs_no_additional_space(is_forgotten: bool, tmp_path: Path, disk: Disk) -> None:
    async with moves.pair(tmp_path) as them:
        write_table(tmp_path, 2 * MIB)
        assert await them.take() == Done()
        if is_forgotten:
            them.giver._outgoing.clear()
            await them.give()
        assert await them.take() == Done()
        write_table(tmp_path, MIB, "data/_data/more")
        assert "needs up to 1 MiB, but only 0 B is free" in expect_failure(await them.take()).text


@pytest.mark.parametrize("kind", ["btrfs", "zfs", "unknown"])
async def test_space_check_is_skipped_on_file_system_that_may_compress(kind: str, tmp_path: Path, disk: Disk) -> None:
    disk.be(kind)
    async with moves.pair(tmp_path) as them:
        write_table(tmp_path, 3 * MIB)
        assert await them.take() == Done()


async def test_source_without_space_check_support_still_sends_data(
    tmp_path: Path, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    value = HttpRequest.get_query_value

    def without_room(self: HttpRequest, name: str, *more: Any) -> str:
        return "" if name == "room" else value(self, name, *more)

    monkeypatch.setattr(HttpRequest, "get_query_value", without_room)
    async with moves.pair(tmp_path) as them:
        write_table(tmp_path, 3 * MIB)
        assert await them.take() == await them.take("last") == Done()


async def test_replication_is_rejected_before_writing_or_pausing(tmp_path: Path, disk: Disk) -> None:
    async with copies.pair(tmp_path) as them:
        write_table(tmp_path, MIB)
        write_table(tmp_path, 2 * MIB, "log/_data/wal")
        error = expect_failure(await them.copy("m1")).text
        assert "volume log needs up to 2 MiB, but only 1 MiB is free" in error, "each would fit by itself"
        assert used_bytes(disk.folder / "log") == 0 and them.here.pauses == 0
        disk.size_bytes = 4 * MIB
        assert not is_failure(await them.copy("m1"))


async def test_next_replica_needs_space_only_for_new_data_even_after_restart(
    tmp_path: Path, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", 0)  # a file that was just written is copied again
    async with copies.pair(tmp_path) as them:
        data = write_table(tmp_path, 3 * MIB // 2).read_bytes()
        assert not is_failure(await them.copy("m1"))
        assert not is_failure(await them.copy("m2", "m1"))
        them.taker._incoming.clear()
        assert not is_failure(await them.copy("m3", "m2"))
        assert them.kept()["_copy-m3"] == {"table": data}


@pytest.mark.parametrize("is_move", [False, True])
async def test_pass_stops_at_the_reserve_and_deletes_its_data(is_move: bool, tmp_path: Path, disk: Disk) -> None:
    disk.be("btrfs")
    async with (moves if is_move else copies).pair(tmp_path) as them:
        write_table(tmp_path, 12 * MIB)
        assert "No space left" in expect_failure(await (them.take() if is_move else them.copy("m1"))).text
        assert used_bytes(disk.folder) == 0


@pytest.mark.parametrize("is_move", [False, True])
async def test_snapshot_of_another_volume_gives_way(is_move: bool, tmp_path: Path, disk: Disk) -> None:
    async with (moves if is_move else copies).pair(tmp_path) as them:
        for name in "_data", "_snapshot":
            (disk.folder / "other" / name).mkdir(parents=True)
        (disk.folder / "other/_snapshot/file").write_bytes(os.urandom(2 * MIB))
        write_table(tmp_path, MIB)
        assert not is_failure(await (them.take() if is_move else them.copy("m1")))
        assert not (disk.folder / "other/_snapshot").exists()


def test_copy_of_a_shared_file_stops_at_the_reserve(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree_files, "try_reflink", lambda source, target: False)
    disk.folder.mkdir()
    (disk.folder / "table").write_bytes(os.urandom(3 * MIB))
    disk.size_bytes = 4 * MIB
    with pytest.raises(OSError, match="No space left"):
        tree_files.break_hard_link(disk.folder / "table")
