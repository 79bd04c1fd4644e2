"""Faults for nodes with tasks that must never run twice, in simulated clusters of real daemons.

python -m tests.sim.never_twice 1000       # so many faults; prints the seeds under which something was violated
"""

from __future__ import annotations

import argparse
import sys
from math import ceil

from swarm.testing.world import run_world
from tests.sim.plants.leases import CASES, never_twice


def main() -> int:
    """The long form of `test_at_most_one.py`. The exit code is 1 when a seed failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("faults", type=int, nargs="?", default=1000)
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    chosen = parser.parse_args()
    seeds, failed = range(chosen.first, chosen.first + ceil(chosen.faults / CASES)), 0
    for seed in seeds:
        if violations := run_world(str(seed), never_twice).violations:
            failed += 1
            print(f"FAILED seed {seed}: {violations[0]}", flush=True)
    print(f"{len(seeds) * CASES} faults in {len(seeds)} clusters: {failed or 'none'} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
