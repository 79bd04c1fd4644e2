"""Tests how damage to an SQLite file is told apart from a failing disk, whichever version of SQLite reports it."""

import sqlite3

import pytest

from swarm.ports.storage.raft_log.errors import translate_sqlite_error
from swarm.ports.storage.raft_log.store import LogDamaged
from swarm.ports.storage.sqlite_files import is_corruption


@pytest.mark.parametrize(
    ("name", "is_damage"),
    [("CORRUPT", True), ("IOERR_SHORT_READ", True), ("IOERR_READ", False), ("IOERR_FSYNC", False)],
)
def test_truncated_file_is_damage_but_a_failed_read_is_not(tmp_path, name, is_damage):
    error, path = sqlite3.OperationalError("failed"), tmp_path / "log.db"
    error.sqlite_errorcode = getattr(sqlite3, f"SQLITE_{name}")
    assert is_corruption(error, path) is is_damage
    assert isinstance(translate_sqlite_error(path, error), LogDamaged) is is_damage
