"""Checks that no acknowledged write is lost, from what a database's clients see.

    1. A server that has one row of a database has all rows that were acknowledged before it was read.
    2. Two servers never accept writes for one database at the same time. Processes that have the very same
       SQLite file open are one server.
    3. Writes go to the original database, unless the operator pointed the service at other storage and was warned.
    4. At the end, the server that accepts those writes has all of them.

This is a test oracle. It knows nothing of the cluster's state or design, and must never be loosened to fit them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator
from contextlib import contextmanager
from threading import RLock

from attrs import define, field


@define(eq=False)
class History:
    """The acknowledged rows of one database, oldest first."""

    rows: list[str] = field(factory=list)
    writers: list[Session] = field(factory=list)
    """The sessions that have written, in the order of their first writes."""


@define(eq=False)
class Session:
    """A client's connection to one server."""

    server: str
    history: History
    read: Callable[[], Collection[str]]


class Ledger:
    """The record of all acknowledged writes of one sequence. Safe to call from any thread."""

    def __init__(self) -> None:
        self.histories: list[History] = []
        """Every database that has acknowledged a write. The first is the original."""
        self.violations: list[str] = []
        self.allows_other_database = False
        self._lock = RLock()
        self._sessions_of_files: dict[Hashable, Session] = {}
        self._openers: Counter[Hashable] = Counter()

    def count_original_rows(self) -> int:
        return len(self.histories[0].rows) if self.histories else 0

    def open_session(self, server: str, read: Callable[[], Collection[str]]) -> Session:
        """Check the rows that `read` gets from a server, and return a session for writing to that server."""
        with self._lock:
            owed = {history: set(history.rows) for history in self.histories}
        found = set(read())
        with self._lock:
            history = next((history for history in self.histories if found.intersection(history.rows)), History())
            if missing := owed.get(history, set()) - found:
                self.fail(f"lost rows: {server} lacks {len(missing)} of {len(owed[history])} acknowledged rows")
            return Session(server, history, read)

    @contextmanager
    def share_file(self, session: Session, file: Hashable) -> Iterator[Session]:
        """Yield the session in which to write while a process has a SQLite file open. `file` tells it from its copies."""
        with self._lock:
            if not self._openers[file]:
                self._sessions_of_files[file] = session
            self._openers[file] += 1
        try:
            yield self._sessions_of_files[file]
        finally:
            with self._lock:
                self._openers[file] -= 1

    def record_write(self, session: Session, write: Callable[[], str]) -> None:
        """Call `write`, which returns a row once the server has acknowledged it, and record the row."""
        history = session.history
        with self._lock:
            # Read before the write, because a stopped server's last acknowledgment may arrive late.
            newest = history.writers[-1] if session in history.writers else session
        row = write()
        with self._lock:
            history.rows.append(row)
            if session not in history.writers:
                history.writers.append(session)
            if history not in self.histories:
                self.histories.append(history)
            if newest is not session:
                self.fail(f"two writers: {session.server} and {newest.server} both accept writes for one database")
            if history is not self.histories[0] and not self.allows_other_database:
                self.fail(f"left behind: {session.server} accepts writes without the original rows")

    def audit_original(self) -> None:
        """Read all rows again from the original database's last writer. Raise `ConnectionError` if it has stopped."""
        with self._lock:
            owed, session = set(self.histories[0].rows), self.histories[0].writers[-1]
        if missing := owed.difference(session.read()):
            self.fail(f"lost rows: at the end, {session.server} lacks {len(missing)} of {len(owed)} acknowledged rows")

    def fail(self, text: str) -> None:
        """Record a violation, unless it is already recorded."""
        with self._lock:
            if text not in self.violations:
                self.violations.append(text)
