"""Tests task secrets and configs on a real file system: private to the user, written atomically, and kept in memory if
possible.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from swarm.model.ids import NodeId, TaskId
from swarm.ports.storage.task_files import (
    STAGING_SUFFIX,
    DiskTaskFiles,
    TaskFilesFailed,
    is_memory_backed,
    list_task_file_roots,
    parse_memory_devices,
)

N1, N2 = NodeId("n1"), NodeId("n2")
T1, T2 = TaskId("t1"), TaskId("t2")
FILES = {"secrets/key": b"private", "run/secrets/deep/cert.pem": b"\x00\xff", "configs/empty": b""}


def make_task_files(
    *roots: Path, node: NodeId = N1, memory: Callable[[Path], bool] = lambda path: True
) -> DiskTaskFiles:
    for root in roots:
        root.parent.mkdir(exist_ok=True)
    return DiskTaskFiles(roots, node, in_memory=memory)


def read_tree(directory: str | Path) -> dict[str, bytes]:
    root = Path(directory)
    return {str(path.relative_to(root)): path.read_bytes() for path in sorted(root.rglob("*")) if path.is_file()}


async def test_files_are_private_to_user_until_removed(tmp_path: Path) -> None:
    root = tmp_path / "memory" / "swarm"
    files = make_task_files(root, tmp_path / "disk")
    directory = files.directory(T1)
    assert not await files.are_placed(directory)
    await files.place(directory, FILES)
    assert await files.are_placed(directory)
    assert read_tree(directory) == FILES and Path(directory) == root / N1 / T1
    for path in (root, *root.rglob("*")):
        is_above = path in (root, root / N1)
        assert path.stat().st_mode & 0o777 == (0o711 if is_above else 0o700 if path.is_dir() else 0o600), path
    assert await files.known_tasks() == {T1}
    await files.remove(T1)
    await files.remove(T1)
    assert await files.known_tasks() == frozenset()
    assert list(root.iterdir()) == [], "a node that has left leaves nothing"


async def test_nodes_on_one_host_have_separate_task_files(tmp_path: Path) -> None:
    first, second = (make_task_files(tmp_path / "memory" / "swarm", tmp_path / "disk", node=node) for node in (N1, N2))
    await first.place(first.directory(T1), FILES)
    await second.place(second.directory(T2), FILES)
    assert (await first.known_tasks(), await second.known_tasks()) == ({T1}, {T2})
    await first.remove(T2)
    assert read_tree(second.directory(T2)) == FILES


async def test_partially_written_files_do_not_count_as_placed(tmp_path: Path) -> None:
    files = make_task_files(tmp_path / "memory" / "swarm", tmp_path / "disk")
    directory = Path(files.directory(T1))
    unfinished = directory.with_name(T1 + STAGING_SUFFIX)
    (unfinished / "secrets").mkdir(parents=True)
    (unfinished / "secrets" / "half").write_bytes(b"pri")
    assert not await files.are_placed(str(directory))
    assert await files.known_tasks() == {T1}, "so that it is found when nobody wants the task any more"
    await files.place(str(directory), FILES)
    assert read_tree(directory) == FILES and not unfinished.exists()
    unfinished.mkdir()
    await files.remove(T1)
    assert await files.known_tasks() == frozenset()


@pytest.mark.needs("tmpfs")
async def test_full_disk_leaves_no_partial_files(small_disk: Path) -> None:
    files = make_task_files(small_disk / "swarm", small_disk / "disk")
    with pytest.raises(TaskFilesFailed, match=r"cannot use .*: No space left on device"):
        await files.place(files.directory(T1), {"secrets/small": b"x", "secrets/large": bytes(1 << 20)})
    assert not await files.are_placed(files.directory(T1))
    assert await files.known_tasks() == frozenset()


@pytest.mark.needs("tmpfs")
async def test_task_files_leave_free_space_for_other_programs(small_disk: Path) -> None:
    files = make_task_files(small_disk / "swarm", small_disk / "disk")
    with pytest.raises(TaskFilesFailed, match="No space left on device"):
        for number in range(1000):
            await files.place(files.directory(TaskId(f"t{number}")), {"secrets/key": bytes(1 << 14)})
    (small_disk / "of-others").write_bytes(bytes(1 << 14))


# --- choice of directory ---
async def test_falls_back_to_disk_with_warning_without_memory_file_system(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    files = make_task_files(tmp_path / "run" / "swarm", tmp_path / "disk", memory=lambda path: False)
    for task_id in (T1, T2):
        await files.place(files.directory(task_id), FILES)
    assert read_tree(tmp_path / "disk" / N1 / T1) == FILES and not (tmp_path / "run" / "swarm").exists()
    assert [record.message for record in caplog.records] == [
        f"writing the secrets and configs of tasks to disk at {tmp_path / 'disk'}: no memory file system is available"
    ]


def plant_symlink(root: Path) -> None:
    root.symlink_to(root.parent.parent / "foreign", target_is_directory=True)


def plant_world_writable_directory(root: Path) -> None:
    root.mkdir()
    root.chmod(0o777)


def plant_foreign_directory(root: Path) -> None:
    root.mkdir()
    os.chown(root, 12345, 12345)


def plant_regular_file(root: Path) -> None:
    root.write_bytes(b"")


@pytest.mark.parametrize(
    "plant",
    [
        plant_symlink,
        plant_world_writable_directory,
        pytest.param(plant_foreign_directory, marks=pytest.mark.needs("root")),
        plant_regular_file,
    ],
)
async def test_root_that_another_user_could_have_created_is_not_used(
    plant: Callable[[Path], None], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "foreign" / N1 / T1).mkdir(parents=True)
    shared = tmp_path / "shared" / "swarm"
    files = make_task_files(shared, tmp_path / "disk")
    plant(shared)
    if shared.is_dir() and not shared.is_symlink():
        (shared / N1 / T1).mkdir(parents=True)
    directory = files.directory(T1)
    assert directory == str(tmp_path / "disk" / N1 / T1)
    assert f"{shared} cannot be used" in caplog.text, "whoever planted it has the secrets written to the disk"
    assert await files.known_tasks() == frozenset()
    await files.place(directory, FILES)
    await files.remove(T1)
    assert read_tree(tmp_path / "foreign") == {}
    assert (tmp_path / "foreign" / N1 / T1).is_dir()


async def test_root_taken_over_after_selection_is_rejected(tmp_path: Path) -> None:
    """A user's memory-backed directory is cleared at logout, after which anyone can create it."""
    shared = tmp_path / "shared" / "swarm"
    files = make_task_files(shared, tmp_path / "disk")
    directory = files.directory(T1)
    shared.rmdir()
    plant_world_writable_directory(shared)
    with pytest.raises(TaskFilesFailed, match="writable by other users"):
        await files.place(directory, FILES)
    assert read_tree(shared) == {}
    assert files.directory(T1) == str(tmp_path / "disk" / N1 / T1), "other tasks' files go elsewhere"


async def test_files_are_found_after_restart_with_different_environment(tmp_path: Path) -> None:
    runtime, shared, disk = tmp_path / "runtime" / "swarm", tmp_path / "shared" / "swarm", tmp_path / "disk"
    before = make_task_files(shared, disk)
    directory = before.directory(T1)
    await before.place(directory, FILES)
    after = make_task_files(runtime, shared, disk)
    assert after.directory(T1) == directory
    assert after.directory(T2) == str(runtime / N1 / T2)
    assert await after.known_tasks() == {T1}
    await after.remove(T1)
    assert not await after.are_placed(directory)


def test_task_file_roots_are_per_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = tmp_path / "files"
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert list_task_file_roots(tmp_path, "/run/user/0") == (Path("/run/swarm"), Path("/dev/shm/swarm-0"), disk)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    usual = (Path("/run/user/1000/swarm"), Path("/dev/shm/swarm-1000"), disk)
    assert list_task_file_roots(tmp_path, "") == list_task_file_roots(tmp_path, "/run/user/1000") == usual
    assert list_task_file_roots(tmp_path, "/tmp/mine") == (Path("/tmp/mine/swarm"), *usual)
    assert list_task_file_roots(tmp_path, "relative") == usual


def test_memory_file_systems_are_identified_by_device() -> None:
    mounts = (
        "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n"
        "25 22 0:23 / /run rw,nosuid shared:5 master:2 - tmpfs tmpfs rw,size=1g\n"
        "26 22 0:24 / /with\\040space rw - ramfs none rw\n"
    )
    assert parse_memory_devices(mounts) == {os.makedev(0, 23), os.makedev(0, 24)}
    assert is_memory_backed(Path("/proc")) is False
    assert is_memory_backed(Path("/nowhere")) is False
    if Path("/dev/shm").is_mount():
        assert is_memory_backed(Path("/dev/shm")) is True
