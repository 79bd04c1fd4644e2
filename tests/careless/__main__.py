"""Runs random sequences of mistakes on two lab machines, with real PostgreSQL, MariaDB and Redis servers.

Requires root, debootstrap and iproute2. SWARM_LAB names the directory that caches the machines' tree and keeps each
sequence's transcript. A seed determines the commands, but not their timing.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from tests.careless.build import build_database_tree
from tests.careless.clients import run_clients
from tests.careless.databases import DATABASES
from tests.careless.lab import LabCluster, open_cluster
from tests.careless.ledger import Ledger
from tests.careless.sequence import CarelessOperator, draw_first_file
from tests.careless.stack_file import Storage
from tests.sim.__main__ import make_seeds, parse_count


def run_sequence(cluster: LabCluster, seed: str, transcript: Path) -> Ledger:
    """Run one seed on a new cluster, and print a line about the outcome."""
    first, ledger, began_at = draw_first_file(seed, DATABASES, [Storage.NAMED, *Storage]), Ledger(), time.monotonic()
    with transcript.open("w", buffering=1) as file, cluster.form():

        def log(text: str) -> None:
            file.write(f"{time.strftime('%T')} {text}\n")

        with run_clients(cluster.nodes, first.database, ledger):
            CarelessOperator(seed, first, cluster, ledger, log).run()
        if ledger.violations:
            for command in (("svc", "ps", first.service_name), ("volume", "ls")):
                log(cluster.run_command(command).text)
            log("\n".join(ledger.violations) + cluster.read_daemon_logs())
    title = f"seed {seed} ({first.database.image}, {first.storage}, {time.monotonic() - began_at:.0f} s)"
    failure = ledger.violations and f"FAILED {title}: {' '.join(ledger.violations[0].split())} (see {transcript})"
    print(failure or f"ok {title}", flush=True)
    return ledger


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.careless", description=__doc__)
    parser.add_argument("seed", nargs="*", default=["1"], help="the first seed, or several (default: 1)")
    parser.add_argument(
        "--seeds", type=parse_count, default=1, metavar="N", help="how many, from each SEED (default: 1)"
    )
    parser.add_argument(
        "--jobs", type=parse_count, default=1, help="pairs of machines that run side by side (default: 1)"
    )
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("the lab machines need root")
    folder = Path(os.environ.get("SWARM_LAB", ".lab")).absolute() / "careless"
    tree = build_database_tree(folder)
    waiting = deque(seed for first in arguments.seed for seed in make_seeds(first, arguments.seeds))
    ledgers: list[Ledger] = []

    def work(number: int) -> None:
        with open_cluster(folder / f"lab{os.getpid()}-{number}", tree) as cluster:
            while waiting:
                seed = waiting.popleft()
                ledgers.append(run_sequence(cluster, seed, folder / f"seed-{seed}.log"))

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are removed
    with ThreadPoolExecutor(arguments.jobs) as threads:
        try:
            for job in as_completed([threads.submit(work, number) for number in range(arguments.jobs)]):
                job.result()
        finally:
            waiting.clear()
    failed = sum(bool(ledger.violations) for ledger in ledgers)
    rows = sum(len(history.rows) for ledger in ledgers for history in ledger.histories)
    print(f"{len(ledgers)} sequences, {failed} failed, {rows} acknowledged writes")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
