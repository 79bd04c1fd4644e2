"""What all files of SQLite need: transactions, and a way to tell damage from a disk that fails.

SQLite's own check reads neither the file's header nor the names and types of columns. Damage there comes to light as
"no such column", as a file that cannot be written, or as a message that is no UTF-8.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from pathlib import Path

READ_ERRORS = (sqlite3.DatabaseError, UnicodeDecodeError)
"""What reading a file may raise. The second one stands for a message of SQLite that quotes damaged text."""


def is_damage(error: Exception, path: Path) -> bool:
    """Whether an error that came while `path` was opened and read is about its content."""
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
    if code == sqlite3.SQLITE_READONLY:
        return os.access(path, os.W_OK)  # then only its header forbids writing
    return code & 0xFF in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def check_tables(db: sqlite3.Connection, schema: str) -> None:
    """Raise one of `READ_ERRORS` unless `db` can be written and has the columns that the script `schema` makes."""
    with closing(sqlite3.connect(":memory:")) as model:
        model.executescript(schema)
        for (table,) in model.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            columns = f"PRAGMA table_info({table})"
            if not set(model.execute(columns)) <= set(db.execute(columns)):
                raise sqlite3.DatabaseError(f"its table {table} has other columns")
            db.execute(f"DELETE FROM {table} WHERE 0")  # needs the right to write, but no room on the disk


class Transaction:
    """Runs BEGIN, then COMMIT, or ROLLBACK after an exception. The caller gets the original exception.

    The transaction is certainly over at the end of its block, even if the disk fails.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def __enter__(self) -> sqlite3.Connection:
        self._db.execute("BEGIN IMMEDIATE")
        return self._db

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            try:
                self._db.execute("COMMIT")
                return
            except sqlite3.Error:
                self._roll_back()
                raise
        self._roll_back()

    def _roll_back(self) -> None:
        if self._db.in_transaction:  # SQLite may have rolled back itself, as on a full disk
            self._db.execute("ROLLBACK")
