"""Clients that write to PostgreSQL and record which commits were acknowledged, and when."""

from __future__ import annotations

import random
import subprocess
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

PORT = 5499
PSQL = ("psql", "-qAtX", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1", "-p", str(PORT), "-U", "postgres")
AGAIN_S = 0.02


def ask(sql: str) -> list[str]:
    """Run a query and return its output lines. Raise `CalledProcessError` on failure."""
    return subprocess.run([*PSQL, "-c", sql], capture_output=True, text=True, check=True).stdout.splitlines()


def is_accepting_queries() -> bool:
    """Return True if the database accepts queries."""
    return subprocess.run([*PSQL, "-c", "select 1"], capture_output=True).returncode == 0


class Clients:
    """A group of client threads, each of which repeatedly updates one row and inserts another in a single transaction."""

    def __init__(self, number: int, rows: int) -> None:
        self.commits: list[tuple[float, int, int]] = []
        """The acknowledged commits, as (time, client, sequence number)."""
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(client, rows)) for client in range(number)]

    def __enter__(self) -> Clients:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _write(self, client: int, rows: int) -> None:
        draw, number = random.Random(client), 0
        while not self._is_over.is_set():
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
            # If psql cannot connect, it exits, and flushing the buffered input fails again when its pipe is closed.
            with suppress(BrokenPipeError), subprocess.Popen(PSQL, text=True, bufsize=1, **pipes) as psql:  # type: ignore[call-overload]
                while not self._is_over.is_set():
                    number += 1
                    change = f"update accounts set balance = balance + 1 where id = {draw.randrange(rows)};"
                    try:
                        psql.stdin.write(
                            f"begin; {change} insert into written values ({client}, {number}); commit;\n\\echo {number}\n"
                        )
                    except OSError:
                        break
                    if psql.stdout.readline().strip() != str(number):
                        break
                    self.commits.append((time.monotonic(), client, number))
                psql.kill()
            time.sleep(AGAIN_S)

    def longest_gap_s(self, since: float) -> float:
        """Return the longest interval in seconds after `since` without an acknowledged commit."""
        times = sorted([since, *(at for at, _, _ in self.commits if at > since), time.monotonic()])
        return max(after - before for before, after in pairwise(times))

    def missing(self) -> Sequence[tuple[float, int, int]]:
        """Return the acknowledged commits that are not in the database."""
        known = list(self.commits)  # a snapshot, because the clients keep writing
        there = {tuple(map(int, line.split("|"))) for line in ask("select client, number from written")}
        return [one for one in known if one[1:] not in there]
