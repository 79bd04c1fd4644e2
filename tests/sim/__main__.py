"""Replays random stories in simulated clusters. To shrink a failing story, lower its nodes, minutes or features."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence

from attrs import evolve

from swarm.testing.sim.machine import WireLevel
from tests.sim.plants import plants
from tests.sim.runner import BLIPS, CARELESS_STORIES, GENERAL, MEMBERS, VOLUMES, Setting, Totals
from tests.sim.storm.features.catalog import FEATURES, RANDOM, select_features
from tests.sim.trace import print_trace


def main() -> int:
    """Run the simulator and return the exit code, which is 1 if a seed failed."""
    arguments = parse_arguments(sys.argv[1:])
    setting, seeds = build_setting(arguments), make_seeds(arguments.seed or "1", arguments.seeds)
    if name := arguments.plant:
        setting = evolve(plants.get_setting(name), log=setting.log, level=setting.level)
        outcome = plants.find_plant(name, setting, seeds if arguments.seed else plants.list_seeds(name))
        print(f"found with seed {outcome.seed} {outcome.violations[0]}")
        return 0
    if arguments.trace:
        for seed in seeds:
            print_trace(setting, seed)
        return 0
    totals, began = Totals(), time.monotonic()
    for outcome in setting.run_seeds(seeds):
        totals.add(outcome)
        passed = f"ok seed {outcome.seed} {outcome.virtual_s:.0f} s in {outcome.wall_s / outcome.told:.1f} s"
        print(setting.failure(outcome) if outcome.violations else f"{passed} {outcome.hash}", flush=True)
    print("\n".join(totals.lines(time.monotonic() - began)))
    return 1 if totals.failed else 0


def build_setting(arguments: argparse.Namespace) -> Setting:
    """Return the simulation setting that the command-line arguments specify."""
    return Setting(
        *arguments.nodes, arguments.minutes, arguments.log, arguments.level, arguments.idle, arguments.features,
        arguments.brief, arguments.story,
    )  # fmt: skip


def parse_arguments(words: Sequence[str]) -> argparse.Namespace:
    """Parse the command line. On an invalid argument, exit with a message that lists the valid values."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    parser.add_argument("seed", nargs="?", help="the first seed, a number or any text (default: 1)")
    parser.add_argument(
        "--seeds",
        type=parse_count,
        default=1,
        metavar="N",
        help="how many, counted up from SEED, or SEED-1 to SEED-N when it is a text (default: 1)",
    )
    parser.add_argument(
        "--level",
        choices=[level.value for level in WireLevel],
        default="frames",
        help="frames (default), or bytes: real TLS and websockets",
    )
    parser.add_argument(
        "--nodes", type=parse_node_counts, default="3,4", metavar="M,W", help="managers and workers (default: 3,4)"
    )
    parser.add_argument("--minutes", type=float, default=3.0, help="virtual minutes of faults per seed (default: 3)")
    parser.add_argument(
        "--features",
        type=parse_features,
        default=RANDOM,
        metavar="NAME,...",
        help=f"random (a subset for each seed; the default), none, all, {', '.join(FEATURES)}",
    )
    parser.add_argument("--brief", action="store_true", help="cheaper stories, which end once the cluster has healed")
    parser.add_argument(
        "--story",
        choices=(GENERAL, VOLUMES, BLIPS, MEMBERS, *CARELESS_STORIES),
        default=GENERAL,
        help="general (default); volumes: cheap stories about local volumes, with optional volume-backups, registry "
        "and reboots; blips: passing faults, which must stop no task; members: maintenance of a replicated database; "
        "careless, moves, releases or backups: an operator's mistakes with a database, its location, a routed service "
        "or a bucket, "
        "where the seed chooses the nodes and the duration",
    )
    parser.add_argument("--idle", action="store_true", help="nothing changes and nothing fails: what a cluster costs")
    parser.add_argument(
        "--plant",
        choices=sorted(plants.PLANTS),
        metavar="NAME",
        help="plant a known bug and run the story that finds it, by default with its known seed",
    )
    parser.add_argument("--log", action="store_true", help="every log line of every node, with virtual time")
    parser.add_argument("--trace", action="store_true", help="also every task step, turn, message and planned key")
    return parser.parse_args(words)


def parse_count(text: str) -> int:
    """Parse an integer that is at least 1."""
    if not (text.isdecimal() and int(text)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 1 on")
    return int(text)


def parse_node_counts(text: str) -> tuple[int, int]:
    """Parse `M,W` into the number of managers and the number of workers."""
    managers, comma, workers = text.partition(",")
    if not (comma and managers.isdecimal() and workers.isdecimal() and int(managers)):
        raise argparse.ArgumentTypeError(f"{text!r} is not M,W: one manager at least, and workers, such as 3,2 or 1,0")
    return int(managers), int(workers)


def parse_features(text: str) -> str:
    """Return the argument of `--features` if all of its names are known."""
    try:
        select_features(text, seed="")
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text


def make_seeds(first: str, count: int) -> list[str]:
    """Return `count` seeds: consecutive numbers starting at `first`, or `first` with numeric suffixes if it is not a
    number.
    """
    if first.isdecimal():
        return [str(seed) for seed in range(int(first), int(first) + count)]
    return [first] if count == 1 else [f"{first}-{number}" for number in range(1, count + 1)]


if __name__ == "__main__":
    sys.exit(main())
