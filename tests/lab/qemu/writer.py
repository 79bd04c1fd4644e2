"""Writes rows to the stack's PostgreSQL from outside the server, and remembers the ones that were acknowledged."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from threading import Event, Thread

from tests.lab.network import Space

WRITE_INTERVAL_S = 2.0
STATEMENT_TIMEOUT_S = 30


class Writer:
    """A client of the database's published port. It runs the `psql` of the Debian tree `tree`."""

    def __init__(self, space: Space, tree: Path, address: str) -> None:
        self.acknowledged: list[int] = []
        psql = ("/usr/lib/postgresql/17/bin/psql", "-qAtX", f"postgresql://postgres:lab@{address}/postgres")
        self._command = (*space.inside, "chroot", str(tree), *psql, "-c")

    def execute(self, statement: str) -> str:
        """Return the output of an SQL statement. Raise `ConnectionError` unless the database acknowledges it."""
        try:
            done = subprocess.run(
                [*self._command, statement], capture_output=True, text=True, timeout=STATEMENT_TIMEOUT_S
            )
        except subprocess.TimeoutExpired:
            raise ConnectionError("the database does not answer") from None
        if done.returncode:
            raise ConnectionError(done.stderr.strip())
        return done.stdout

    def find_lost_rows(self) -> set[int]:
        """Return the acknowledged rows that the database lacks."""
        owed = set(self.acknowledged)
        return owed - set(map(int, self.execute("select number from rows").split()))

    def create_table(self) -> None:
        self.execute("create table if not exists rows (number integer)")

    @contextmanager
    def keep_writing(self) -> Iterator[None]:
        """Write rows for the duration of the block. The table is never created again, so a new database accepts none."""
        stopped = Event()
        thread = Thread(target=self._write, args=(stopped,))
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    def _write(self, stopped: Event) -> None:
        numbers = count()
        while not stopped.wait(WRITE_INTERVAL_S):
            with suppress(ConnectionError):
                number = next(numbers)
                self.execute(f"insert into rows values ({number})")
                self.acknowledged.append(number)
