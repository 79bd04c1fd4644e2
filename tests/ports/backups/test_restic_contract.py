"""Tests the behavior that the real restic and its double share."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
from attrs import evolve, frozen
from trio.testing import MockClock

from swarm.model.backups.targets import CLUSTER_REPOSITORY, RepositoryAccess, TargetConnection
from swarm.model.ids import Instant
from swarm.ports.backups.restic import ENTRIES_TAG, SIZE_TAG, Restic, ResticError, ResticErrorKind
from swarm.ports.backups.system_restic import SystemRestic
from swarm.testing.doubles.restic import Directories, MemoryRepository, MemoryRestic, ResticHost
from tests.ports.backups.repositories import (
    AT,
    PASSWORD,
    PROGRAMS,
    create_repository,
    find_largest_file,
    ignore_progress,
)


class DiskDirectories:
    """Real directories, with the interface of the simulated ones."""

    def read(self, path: Path) -> Mapping[str, bytes]:
        return {file.name: file.read_bytes() for file in path.iterdir()}

    def write(self, path: Path, content: Mapping[str, bytes]) -> None:
        path.mkdir(parents=True, exist_ok=True)
        for name, data in content.items():
            (path / name).write_bytes(data)


@frozen
class Subject:
    """An implementation of the port, with a directory target that has an empty `cluster` repository."""

    restic: Restic
    access: RepositoryAccess
    directories: Directories
    lose_pack: Callable[[str], None]
    """Deletes the largest pack, which holds the data of the given snapshot."""


@pytest.fixture(params=["double", *PROGRAMS])
def program(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def clock(program: str) -> MockClock | None:
    """Run the tests of the double in virtual time."""
    return MockClock(autojump_threshold=0) if program == "double" else None


@pytest.fixture
def subject(program: str, tmp_path: Path) -> Subject:
    if program != "double":
        restic = SystemRestic(tmp_path / "cache", program)
        access = create_repository(tmp_path / "target")
        return Subject(restic, access, DiskDirectories(), lambda _: find_largest_file(tmp_path / "target").unlink())
    host = ResticHost()
    repository = host.storage.get_target("/target").repositories[CLUSTER_REPOSITORY] = MemoryRepository(PASSWORD)
    access = RepositoryAccess(TargetConnection("/target"), CLUSTER_REPOSITORY, PASSWORD)
    return Subject(MemoryRestic("w1", host), access, host.directories, repository.lose_pack)


async def test_directories_are_saved_listed_restored_and_forgotten(
    subject: Subject, clock: object, tmp_path: Path
) -> None:
    restic, access = subject.restic, subject.access
    contents = {"db": {"rows": b"1,2,3", "empty": b""}, "-logs": {}}
    directories = {name: tmp_path / "source" / name for name in contents}
    for name, path in directories.items():
        subject.directories.write(path, contents[name])
    progress: list[tuple[int, int]] = []
    tags = {"images": "a@sha256:1, b=%2C"}

    first = await restic.back_up(access, directories, AT, tags, lambda *values: progress.append(values))
    second = await restic.back_up_bytes(access, "state", b"\x00\xff\n", Instant(AT + 0.5), {})

    assert (len(first.snapshot), first.size_bytes, progress[0], progress[-1]) == (8, 5, (0, 5), (5, 5))
    newer, older = await restic.list_snapshots(access)
    assert (newer.id, older.id, older.at) == (second.snapshot, first.snapshot, AT)
    assert older.tags.items() >= {**tags, ENTRIES_TAG: "4", SIZE_TAG: "5"}.items()
    assert await restic.is_complete(access, older) and await restic.is_complete(access, newer)
    assert await restic.read_file(access, second.snapshot, "state") == b"\x00\xff\n"

    await restic.forget(access, [second.snapshot, "0123abcd"])
    await restic.prune(access)
    await restic.check(access, 100)
    await restic.restore(access, first.snapshot, tmp_path / "restored", ignore_progress)

    assert {name: subject.directories.read(tmp_path / "restored" / name) for name in contents} == contents
    assert await restic.list_snapshots(access) == [older]
    with pytest.raises(ResticError, match="is not in the repository"):
        await restic.restore(access, second.snapshot, tmp_path / "other", ignore_progress)
    with pytest.raises(ResticError, match="is not in the repository"):
        await restic.is_complete(access, newer)


async def test_backups_after_lost_pack_cannot_be_restored_until_repair(
    subject: Subject, clock: object, tmp_path: Path
) -> None:
    restic, access, source = subject.restic, subject.access, tmp_path / "source" / "db"
    kept, replaced = os.urandom(50_000), os.urandom(50_000)

    async def back_up(number: int, content: Mapping[str, bytes], *, reread: bool = False) -> str:
        subject.directories.write(source, content)
        at = Instant(AT + number)
        return (await restic.back_up(access, {"db": source}, at, {}, ignore_progress, reread=reread)).snapshot

    await back_up(0, {"rows": b"unrelated"})
    first = await back_up(1, {"rows": kept, "log": replaced})
    subject.lose_pack(first)
    second = await back_up(2, {"rows": kept, "log": b"new"})
    with pytest.raises(ResticError) as failed_restore:
        await restic.restore(access, second, tmp_path / "failed", ignore_progress)
    assert failed_restore.value.kind is ResticErrorKind.DAMAGED

    await restic.repair(access)
    assert await restic.list_damaged_snapshots(access) == [second, first]
    await back_up(3, {"rows": kept, "log": b"new"}, reread=True)
    assert await restic.list_damaged_snapshots(access) == [first]
    await restic.restore(access, second, tmp_path / "healed", ignore_progress)
    assert subject.directories.read(tmp_path / "healed" / "db") == {"rows": kept, "log": b"new"}

    for call in (restic.prune(access), restic.check(access, 0)):
        with pytest.raises(ResticError) as failure:
            await call
        assert failure.value.kind is ResticErrorKind.DAMAGED
    await restic.forget(access, [first])
    await restic.check(access, 100)


async def test_former_password_works_until_password_is_changed(subject: Subject, clock: object) -> None:
    restic, old = subject.restic, subject.access
    access = evolve(old, password="the new password", former_passwords=("never had a key", PASSWORD))
    summary = await restic.back_up_bytes(access, "state", b"x", AT, {})

    await restic.change_password(access)
    await restic.change_password(access)

    assert await restic.read_file(evolve(access, former_passwords=()), summary.snapshot, "state") == b"x"
    with pytest.raises(ResticError) as failure:
        await restic.list_snapshots(old)
    assert failure.value.kind is ResticErrorKind.WRONG_PASSWORD
    assert await restic.read_version() >= (0, 14)


async def test_failures_have_their_kind(subject: Subject, clock: object, tmp_path: Path) -> None:
    restic, access = subject.restic, subject.access
    assert not await restic.ensure_repository(access)
    with pytest.raises(ResticError) as wrong_password:
        await restic.ensure_repository(evolve(access, password="another password"))
    with pytest.raises(ResticError) as missing_repository:
        await restic.list_snapshots(evolve(access, path="images"))
    with pytest.raises(ResticError) as missing_directory:
        await restic.back_up(access, {"db": tmp_path / "db"}, AT, {}, ignore_progress)

    assert wrong_password.value.kind is ResticErrorKind.WRONG_PASSWORD
    assert missing_repository.value.kind is ResticErrorKind.NO_REPOSITORY
    assert missing_directory.value.kind is ResticErrorKind.INCOMPLETE


@pytest.mark.parametrize("path", [CLUSTER_REPOSITORY, "images"])
async def test_backup_to_unmounted_share_is_refused(subject: Subject, clock: object, tmp_path: Path, path: str) -> None:
    access = RepositoryAccess(TargetConnection(str(tmp_path / "mnt")), path, PASSWORD)
    with pytest.raises(ResticError, match="mount the same share there on every node"):
        await subject.restic.back_up_bytes(access, "state", b"x", AT, {})
    assert not (tmp_path / "mnt").exists()
