"""Runs random sequences of mistakes on two lab machines, with real PostgreSQL, MariaDB and Redis servers.

Requires root, debootstrap and iproute2. SWARM_LAB names the directory that caches the machines' tree and keeps each
sequence's transcript. A seed determines the commands, but not their timing.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from pathlib import Path
from random import Random

from attrs import frozen

from tests.careless.backup_ledger import BackupLedger
from tests.careless.backup_sequence import STEPS, BackupOperator, draw_steps
from tests.careless.build import build_database_tree
from tests.careless.clients import run_clients
from tests.careless.databases import DATABASES
from tests.careless.lab import LabCluster, open_cluster
from tests.careless.lab_backups import LabSite, open_site
from tests.careless.ledger import Ledger
from tests.careless.sequence import CarelessOperator, draw_first_file
from tests.careless.stack_file import PORTABLE_STORAGES, Storage
from tests.sim.__main__ import make_seeds, parse_count
from tests.sim.runner import BACKUPS, CARELESS

RESTIC_PROGRAMS = ("restic", "restic-0.18")
Log = Callable[[str], None]


@frozen
class Outcome:
    """The result of one sequence."""

    subject: str
    violations: list[str]
    rows: int
    """The number of acknowledged writes."""


def run_data_sequence(cluster: LabCluster, seed: str, log: Log) -> Outcome:
    first, ledger = draw_first_file(seed, DATABASES, [Storage.NAMED, *PORTABLE_STORAGES]), Ledger()
    with cluster.form():
        with run_clients(cluster.nodes, first.database, ledger):
            CarelessOperator(seed, first, cluster, ledger, log).run()
        if ledger.violations:
            for command in (("svc", "ps", first.service_name), ("volume", "ls")):
                log(cluster.run_command(command).text)
            log("\n".join(ledger.violations) + cluster.read_daemon_logs())
    rows = sum(len(history.rows) for history in ledger.histories)
    return Outcome(f"{first.database.image}, {first.storage}", ledger.violations, rows)


def run_backup_sequence(site: LabSite, seed: str, log: Log, steps: Sequence[str] = ()) -> Outcome:
    restic = Random(f"restic {seed}").choice(list(filter(None, map(shutil.which, RESTIC_PROGRAMS))))
    steps, ledger = steps or draw_steps(seed), BackupLedger()
    with site.form(restic):
        BackupOperator(seed, site, ledger, log).run(steps)
        if ledger.violations:
            log("\n".join(ledger.violations) + site.read_daemon_logs())
    return Outcome(", ".join((Path(restic).name, *steps)), ledger.violations, ledger.count_rows())


def run_logged(run: Callable[[str, Log], Outcome], seed: str, transcript: Path) -> Outcome:
    """Run one seed, and print a line about the outcome."""
    began_at = time.monotonic()
    with transcript.open("w", buffering=1) as file:

        def log(text: str) -> None:
            file.write(f"{time.strftime('%T')} {text}\n")

        outcome = run(seed, log)
    title = f"seed {seed} ({outcome.subject}, {time.monotonic() - began_at:.0f} s)"
    failure = outcome.violations and f"FAILED {title}: {' '.join(outcome.violations[0].split())} (see {transcript})"
    print(failure or f"ok {title}", flush=True)
    return outcome


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.careless", description=__doc__)
    parser.add_argument("seed", nargs="*", default=["1"], help="the first seed, or several (default: 1)")
    parser.add_argument(
        "--seeds", type=parse_count, default=1, metavar="N", help="how many, from each SEED (default: 1)"
    )
    parser.add_argument(
        "--jobs", type=parse_count, default=1, help="pairs of machines that run side by side (default: 1)"
    )
    parser.add_argument(
        "--story",
        choices=(CARELESS, BACKUPS),
        default=CARELESS,
        help="careless (default): mistakes with a database; backups: with its backups, which needs restic",
    )
    parser.add_argument(
        "--steps",
        nargs="+",
        choices=STEPS,
        default=(),
        metavar="STEP",
        help="for backups: these steps, not random ones",
    )
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("the lab machines need root")
    open_lab, run_sequence = open_cluster, run_data_sequence
    if arguments.story == BACKUPS:
        open_lab, run_sequence = open_site, partial(run_backup_sequence, steps=arguments.steps)
        if not any(map(shutil.which, RESTIC_PROGRAMS)):
            sys.exit("the backups story needs restic: apt-get install restic")
    folder = Path(os.environ.get("SWARM_LAB", ".lab")).absolute() / "careless"
    tree = build_database_tree(folder)
    waiting = deque(seed for first in arguments.seed for seed in make_seeds(first, arguments.seeds))
    outcomes: list[Outcome] = []

    def work(number: int) -> None:
        with open_lab(folder / f"lab{os.getpid()}-{number}", tree) as lab:
            while waiting:
                seed = waiting.popleft()
                outcomes.append(run_logged(partial(run_sequence, lab), seed, folder / f"{arguments.story}-{seed}.log"))

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are removed
    with ThreadPoolExecutor(arguments.jobs) as threads:
        try:
            for job in as_completed([threads.submit(work, number) for number in range(arguments.jobs)]):
                job.result()
        finally:
            waiting.clear()
    failed = sum(bool(outcome.violations) for outcome in outcomes)
    rows = sum(outcome.rows for outcome in outcomes)
    print(f"{len(outcomes)} sequences, {failed} failed, {rows} acknowledged writes")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
