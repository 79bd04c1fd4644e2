"""Helpers shared by all SQLite files: transactions, and telling corruption apart from disk failures.

SQLite's integrity check covers neither the file header nor the names and types of columns. Corruption there shows up as
"no such column", as a read-only file, or as an error message that is not valid UTF-8.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from pathlib import Path

READ_ERRORS = (sqlite3.DatabaseError, UnicodeDecodeError)
"""The errors that reading a database may raise. `UnicodeDecodeError` occurs when an SQLite message quotes corrupt text."""


def is_damaged_page(error: Exception) -> bool:
    """Return True if SQLite met a page that is malformed, or that lies beyond the end of a truncated file.

    Older versions of SQLite report both as corruption. Version 3.54 can report the second as an I/O error.
    """
    code = getattr(error, "sqlite_errorcode", 0)
    return code & 0xFF == sqlite3.SQLITE_CORRUPT or code == sqlite3.SQLITE_IOERR_SHORT_READ


def is_corruption(error: Exception, path: Path) -> bool:
    """Return True if an error raised while opening or reading `path` indicates corrupt content."""
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
    if code == sqlite3.SQLITE_READONLY:
        return os.access(path, os.W_OK)  # the file is writable, so only a corrupt header can make it read-only
    return is_damaged_page(error) or code & 0xFF in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_NOTADB)


def check_tables(db: sqlite3.Connection, schema: str) -> None:
    """Raise one of `READ_ERRORS` unless `db` is writable and has the columns that the `schema` script creates."""
    with closing(sqlite3.connect(":memory:")) as model:
        model.executescript(schema)
        for (table,) in model.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            columns = f"PRAGMA table_info({table})"
            if not set(model.execute(columns)) <= set(db.execute(columns)):
                raise sqlite3.DatabaseError(f"table {table} does not have the expected columns")
            db.execute(f"DELETE FROM {table} WHERE 0")  # requires write access, but no disk space


class SqliteTransaction:
    """A context manager that runs BEGIN, then COMMIT, or ROLLBACK after an exception. The original exception is propagated.

    The transaction is always finished when the block exits, even if the disk fails.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def __enter__(self) -> sqlite3.Connection:
        self._db.execute("BEGIN IMMEDIATE")
        return self._db

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is None:
            try:
                self._db.execute("COMMIT")
                return
            except sqlite3.Error:
                self._roll_back()
                raise
        self._roll_back()

    def _roll_back(self) -> None:
        if self._db.in_transaction:  # SQLite may already have rolled back, for example on a full disk
            self._db.execute("ROLLBACK")
