"""Tests the survey of a restored directory, and the deletion of a verification's copies."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.server_state import OpenedDatabase
from swarm.ports.volumes import staging, verification_copies
from swarm.ports.volumes.disk import DiskVolumeStorage, FolderEngine
from swarm.ports.volumes.procedures import get_marker_name
from swarm.ports.volumes.storage import DATA
from swarm.ports.volumes.survey import observe_server, survey_directory

FILES = {
    "PG_VERSION": 3,
    "global/pg_filenode.map": 524,
    "base/5/pg_filenode.map": 524,
    "base/5/100": 16384,
    "base/5/100_vm": 8192,
    "base/5/200": 0,
}


def write_database(root: Path, changes: dict[str, int | None]) -> None:
    for name, size in (FILES | changes).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        if size is not None:
            (root / name).write_bytes(bytes(size))


@pytest.mark.parametrize(
    ("changes", "damage"),
    [
        ({}, ""),
        ({"base/5/100": 0, "base/5/100_init": 0}, ""),
        ({"base/5/100": 0, "base/5/100_vm": 0}, ""),
        ({"base/5/100.1": 100}, "base/5/100.1 ends in the middle of a page"),
        ({"base/5/100": 0}, "base/5/100 is empty"),
        ({"base/5/100": None}, "base/5/100 is missing"),
        ({"base/5/pg_filenode.map": 0}, "base/5/pg_filenode.map is empty"),
    ],
)
def test_damage_to_postgresql_is_found(tmp_path: Path, changes: dict[str, int | None], damage: str) -> None:
    write_database(tmp_path / "18/docker", changes)
    (database,) = survey_directory(str(tmp_path), "data", wants_damage=True).databases
    assert (database.path, database.content, database.damage) == ("18/docker/", DirectoryContent.POSTGRESQL, damage)


def test_every_database_is_listed_with_its_start_and_no_link_is_followed(tmp_path: Path) -> None:
    for name in ("data/old", "data/new", "host"):
        write_database(tmp_path / name, {"postmaster.pid": 1} if name == "data/new" else {})
    os.symlink(tmp_path / "host", tmp_path / "data/link")
    databases = survey_directory(str(tmp_path / "data"), "data", wants_damage=False).databases
    assert [(it.path, bool(it.start_stamp)) for it in databases] == [("new/", True), ("old/", False)]


@pytest.mark.parametrize("skew_s", [-3600, 3600])
def test_status_in_the_pid_file_counts_only_if_the_container_has_written_it(tmp_path: Path, skew_s: int) -> None:
    write_database(tmp_path, {})
    pid_file, now = tmp_path / "postmaster.pid", time.time()
    pid_file.write_text("1\n/data\n1700000000\n5432\n\n*\n 1 2\nready   \n")
    os.utime(pid_file, (now + skew_s, now + skew_s))
    assert observe_server([str(tmp_path)], now + 60, None, "/").opened == ()
    pid_file.write_text(pid_file.read_text().replace("ready   ", "starting"))
    (opened,) = observe_server([str(tmp_path)], now - 60, None, "/").opened
    assert opened == OpenedDatabase(DirectoryContent.POSTGRESQL, True, "starting")


def test_only_the_copies_of_one_verification_are_deleted(tmp_path: Path) -> None:
    storage = DiskVolumeStorage(FolderEngine(tmp_path))
    for volume, id in (("a.verify-1", "1"), ("adopted.verify-1", "1"), ("a.verify-2", "2")):
        (staging.prepare_staging(storage, id, [volume]) / "a").mkdir()
        staging.commit_staging(storage, id, {volume: "a"})
        verification_copies.expose_copies(storage, id, [volume])
    storage.write_note("adopted.verify-1", get_marker_name(DATA), "{}")
    storage.create_volume("own.verify-1", {})
    assert verification_copies.list_copies(storage) == {"1", "2"}
    verification_copies.discard_copies(storage, "1")
    assert sorted(os.listdir(tmp_path)) == ["a.verify-2", "adopted.verify-1", "own.verify-1"]
