"""Tests the search for SQLite files in directories that a container controls."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from swarm.ports.storage import task_store
from swarm.ports.storage.raft_log import database
from swarm.ports.volumes.sqlite_scan import FILES_MAX, find_sqlite_files, holds_sqlite_file


def create_database(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("create table t (r)")


def test_files_are_found_by_their_header_and_no_link_is_followed(tmp_path):
    root = tmp_path / "root"
    for path in (root / "a/b/state", root / "app.db", tmp_path / "outside/secret.db"):
        create_database(path)
    (root / "text.db").write_bytes(b"x" * 4096)
    (root / "link.db").symlink_to(tmp_path / "outside/secret.db")
    (root / "directory").symlink_to(tmp_path / "outside")
    os.mkfifo(root / "pipe.db")
    assert list(find_sqlite_files(str(root))) == ["app.db", "a/b/state"]
    assert holds_sqlite_file(str(root / "app.db")) and not holds_sqlite_file(str(root / "text.db"))


def test_usual_name_is_found_among_many_uploads(tmp_path):
    for number in range(2 * FILES_MAX):
        (tmp_path / f"{number}.jpg").touch()
    create_database(tmp_path / "z/app.sqlite3")
    assert holds_sqlite_file(str(tmp_path))


@pytest.mark.parametrize("name", [task_store.FILE_NAME, database.FILE_NAME])
def test_search_keeps_the_locks_on_the_daemons_own_databases(tmp_path, name):
    create_database(path := tmp_path / name)
    assert holds_sqlite_file(str(tmp_path))
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("begin exclusive")
        assert not holds_sqlite_file(str(tmp_path))
        script = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('select * from t')"
        done = subprocess.run([sys.executable, "-c", script, path], capture_output=True, text=True, check=False)
    assert "locked" in done.stderr
