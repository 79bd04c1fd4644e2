"""Tests the recognition of databases in real directories."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest

from swarm.model.volumes.contents import DirectoryContent
from swarm.ports.volumes import content_scan
from swarm.ports.volumes.content_scan import DIRECTORIES_MAX, ContentScanner, scan_directory


def create_tree(root: Path, paths: str) -> str:
    for path in paths.split():
        (root / path.rpartition("/")[0]).mkdir(parents=True, exist_ok=True)
        (root / path).touch()
    return str(root)


@pytest.mark.parametrize(
    ("paths", "content"),
    [
        ("", "empty"),
        ("lost+found/ .gitkeep 18/docker/base/1/", "empty"),
        ("a/b/c/d/e/f/photo.jpg", "files"),
        ("PG_VERSION global/", "postgresql"),
        (".bash_history 18/docker/PG_VERSION 18/docker/global/", "postgresql"),
        ("PG_VERSION", "files"),
        ("a/b/c/d/PG_VERSION a/b/c/d/global/", "files"),
        ("monday/PG_VERSION monday/global/ monday/backup_label", "files"),
        ("PG_VERSION global/ backup_label postmaster.pid", "postgresql"),
        ("ibdata1 mysql/", "mysql"),
        ("full/ibdata1 full/mysql/ full/xtrabackup_checkpoints", "files"),
        ("ibdata1 mysql/ mariadb_backup_checkpoints ibtmp1", "mysql"),
        ("db/WiredTiger.wt db/WiredTiger.lock", "mongodb"),
        ("dump.rdb", "redis"),
        ("data/appendonly.aof data/temp-7.rdb data/nodes.conf", "redis"),
        ("appendonlydir/appendonly.aof.manifest notes.txt", "redis"),
        ("dump.rdb photo.jpg", "files"),
        ("dump.rdb dump-monday.rdb", "files"),
        ("2026-01-01/dump.rdb", "files"),
        ("redis/dump.rdb postgres/all.sql", "files"),
        ("data/master.mdf data/mastlog.ldf", "sql-server"),
        ("member/snap/db member/wal/", "etcd"),
        ("chunks_head/ wal/", "prometheus"),
        ("nodes/0/node.lock nodes/0/_state/", "elasticsearch"),
        ("app.sqlite3 app.sqlite3-wal", "files"),
    ],
)
def test_content_is_recognized(tmp_path: Path, paths: str, content: str) -> None:
    assert scan_directory(create_tree(tmp_path, paths)) is DirectoryContent(content)


def test_links_and_pipes_are_not_opened(tmp_path: Path) -> None:
    create_tree(tmp_path, "other/pg/PG_VERSION other/pg/global/ volume/")
    (tmp_path / "volume/link").symlink_to(tmp_path / "other")
    os.mkfifo(tmp_path / "volume/pipe")
    assert scan_directory(str(tmp_path), "other/pg") is DirectoryContent.POSTGRESQL
    for subpath in ("", "link", "link/pg", "pipe"):
        assert scan_directory(f"{tmp_path}/volume", subpath) is DirectoryContent.FILES


def test_missing_directory_is_unknown(tmp_path: Path) -> None:
    assert scan_directory(f"{tmp_path}/missing") is DirectoryContent.UNKNOWN


def test_partly_scanned_directory_is_not_empty(tmp_path: Path) -> None:
    root = create_tree(tmp_path, " ".join(f"{number}/" for number in range(DIRECTORIES_MAX)))
    assert scan_directory(root) is DirectoryContent.FILES


def test_markers_are_found_among_too_many_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(content_scan, "NAMES_PER_DIRECTORY_MAX", 1)
    assert scan_directory(create_tree(tmp_path, "1.wt WiredTiger.wt WiredTiger.lock")) is DirectoryContent.MONGODB


async def test_hanging_directory_takes_one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    release, calls = threading.Event(), list[str]()

    def scan(root: str, subpath: str) -> DirectoryContent:
        calls.append(root)
        if root == "/share":
            release.wait()
        return DirectoryContent.FILES

    scanner = ContentScanner(scan)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(content_scan, "SCAN_TIMEOUT_S", 0.05)
            assert [await scanner.scan("/share") for _ in range(3)] == [DirectoryContent.UNKNOWN] * 3
        assert await scanner.scan("/local") is DirectoryContent.FILES
        assert calls.count("/share") <= 1
    finally:
        release.set()
