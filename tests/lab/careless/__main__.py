"""Runs many sequences of `tests/careless/moves.py` on real engines, continues after failures, and prints a summary.

Each job has two machines of its own. A sequence mostly waits, so there can be more jobs than processors.
"""

from __future__ import annotations

import argparse
import itertools
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from attrs import frozen

from tests.careless.databases import DATABASES
from tests.careless.ledger import Ledger
from tests.lab.careless.site import LabCluster, draw_lab_file, open_site
from tests.lab.machines import LOGS


@frozen
class Result:
    seed: str
    steps: Counter[str]
    rows: int
    """The acknowledged rows of the original database."""
    violations: list[str]
    has_crashed: bool
    """Whether the test's own code raised an error, after which the machines are not reused."""


def run_sequence(site: LabCluster, seed: str, transcripts: Path) -> Result:
    ledger, steps, has_crashed, began = Ledger(), Counter[str](), False, time.monotonic()
    with (transcripts / f"{seed}.log").open("w", buffering=1) as transcript:
        try:
            steps = site.run_moves(
                seed, ledger, lambda text: print(time.strftime("%T"), text, file=transcript)
            ).mistakes
        except Exception as error:
            traceback.print_exc(file=transcript)
            ledger.fail(f"the sequence did not end: {error!r}")
            has_crashed = True
        print(*ledger.violations, sep="\n", file=transcript)
    first, rows = draw_lab_file(seed), ledger.count_original_rows()
    print(
        f"{'FAILED' if ledger.violations else 'ok'} seed {seed}: {first.database.image}, {first.storage}, {rows} rows, "
        f"{time.monotonic() - began:.0f} s, {' '.join(steps)}",
        *(" ".join(text.split()) for text in ledger.violations),
        sep="\n    ",
        flush=True,
    )
    return Result(seed, steps, rows, ledger.violations, has_crashed)


def run_job(number: int, seeds: list[str], transcripts: Path) -> list[Result]:
    """Run sequences until `seeds`, which all jobs share, is empty."""
    results = []
    while seeds:
        with open_site(f"moves-{number}") as site:
            for seed in _take_all(seeds):
                results.append(run_sequence(site, seed, transcripts))
                if results[-1].has_crashed:
                    break
    return results


def _take_all(seeds: list[str]) -> Iterator[str]:
    while True:
        try:
            yield seeds.pop(0)
        except IndexError:
            return


def format_counts(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items()))


def main() -> int:
    images = [database.image for database in DATABASES]
    parser = argparse.ArgumentParser(prog="python -m tests.lab.careless", description=__doc__)
    parser.add_argument("seed", type=int, nargs="+", help="the first seed, or each seed to run")
    parser.add_argument("--count", type=int, default=1, help="how many sequences, from the first seed on (default: 1)")
    parser.add_argument("--jobs", type=int, default=1, help="how many run at the same time (default: 1)")
    parser.add_argument("--only", nargs="+", choices=images, default=images, help="skip the seeds of other databases")
    options = parser.parse_args()
    candidates = map(str, itertools.count(options.seed[0]) if options.count > 1 else options.seed)
    wanted = (seed for seed in candidates if draw_lab_file(seed).database.image in options.only)
    seeds = list(itertools.islice(wanted, max(options.count, len(options.seed))))
    (transcripts := LOGS / "moves").mkdir(parents=True, exist_ok=True)
    print(f"the transcripts will be in {transcripts}", flush=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: seeds.clear())  # the running sequences end, and the summary follows
    began = time.monotonic()
    with ThreadPoolExecutor(options.jobs) as threads:
        jobs = [threads.submit(run_job, number, seeds, transcripts) for number in range(min(options.jobs, len(seeds)))]
        results = [result for job in jobs for result in job.result()]
    failed = sorted((result.seed for result in results if result.violations), key=int)
    files = [draw_lab_file(result.seed) for result in results]
    print(f"{len(results)} sequences in {time.monotonic() - began:.0f} s, {len(failed)} failed", *failed)
    print(f"{sum(result.rows for result in results)} acknowledged rows of original databases")
    print("databases:", format_counts(Counter(file.database.image for file in files)))
    print("storage:", format_counts(Counter(file.storage for file in files)))
    print("steps:", format_counts(sum((result.steps for result in results), Counter())))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
