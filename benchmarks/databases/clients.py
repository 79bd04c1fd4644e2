"""Clients that write to PostgreSQL, and know which commits were acknowledged, and when."""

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
    """The lines of an answer. Raises `CalledProcessError`."""
    return subprocess.run([*PSQL, "-c", sql], capture_output=True, text=True, check=True).stdout.splitlines()


def answers() -> bool:
    """Whether the database takes queries."""
    return subprocess.run([*PSQL, "-c", "select 1"], capture_output=True).returncode == 0


class Clients:
    """Each changes a row and writes a line of its own in one transaction, again and again."""

    def __init__(self, number: int, rows: int) -> None:
        self.commits: list[tuple[float, int, int]] = []
        """When each was acknowledged, its client and its number."""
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
            # A psql that found no database has ended, and what was written to it fails again when its pipe is closed.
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
        """The longest time without any acknowledged commit."""
        times = sorted([since, *(at for at, _, _ in self.commits if at > since), time.monotonic()])
        return max(after - before for before, after in pairwise(times))

    def missing(self) -> Sequence[tuple[float, int, int]]:
        """Acknowledged commits that the database does not have."""
        known = list(self.commits)  # they go on
        there = {tuple(map(int, line.split("|"))) for line in ask("select client, number from written")}
        return [one for one in known if one[1:] not in there]
