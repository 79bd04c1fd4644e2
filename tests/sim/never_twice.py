"""Injects faults into nodes that run at-most-one tasks, in simulated clusters of real daemons.

python -m tests.sim.never_twice 1000       # inject 1000 faults and print the seeds that violate an invariant
"""

from __future__ import annotations

import argparse
import sys
from math import ceil

from swarm.testing.world import run_world
from tests.sim.plants.leases import CASES, never_twice


def main() -> int:
    """Run the long version of `test_at_most_one.py`. Return the exit code, which is 1 if a seed failed."""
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
