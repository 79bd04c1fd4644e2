"""Deploys good and bad releases to three lab machines, under requests, and checks that none is lost or runs twice.

One site runs in gunicorn and one in Node, side by side. Their Compose files have only `build` and `x-routes`.

Requires root, debootstrap, iproute2 and curl. SWARM_LAB names the directory that caches the machines' tree and keeps the
transcripts. A seed determines the commands, but not their timing.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import time
from multiprocessing import get_context
from pathlib import Path
from random import Random

from tests.careless.build import build_web_tree
from tests.careless.site_file import Behavior, SiteFile
from tests.careless.site_sequence import SiteOperator
from tests.careless.visits import Visits
from tests.lab.machines import Lab
from tests.lab.network import Space
from tests.lab.releases.images import SERVERS
from tests.lab.releases.lab import LabSite, open_lab, read_daemon_logs
from tests.sim.__main__ import make_seeds, parse_count


def run_site(lab: Lab, server: str, seed: str, arguments: argparse.Namespace) -> None:
    """Run one site's sequence, and print a line about the outcome. This is the main function of a child process."""
    transcript, began_at = lab.folder.with_name(f"seed-{seed}-{server}.log"), time.monotonic()
    with transcript.open("w", buffering=1) as file, Space(lab.outside).entered():

        def log(text: str) -> None:
            file.write(f"{time.strftime('%T')} {text}\n")

        first, site, visits = SiteFile(f"{server}{seed}"), LabSite(lab, server), Visits(log)
        operator = SiteOperator(seed, first, site, visits, log, arguments.behaviors)
        if arguments.mistakes:
            operator.run_mistakes()
        else:
            operator.run_releases(arguments.count)
        if visits.violations:
            log(site.run_command(("stack", "ps", first.stack)).text + read_daemon_logs(lab))
        site.run_command(("stack", "rm", first.stack))
    actions = ", ".join(f"{name} {count}" for name, count in sorted(operator.actions.items()))
    counts = f"{visits.sent} requests, {visits.lost} lost, {visits.repeated} repeated"
    summary = f"seed {seed}, {server}: {counts} in {time.monotonic() - began_at:.0f} s ({actions})"
    if visits.violations:
        sys.exit(f"FAILED {summary}\n  {' '.join(visits.violations[0].split())} (see {transcript})")
    print(f"ok {summary}", flush=True)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.lab.releases", description=__doc__)
    parser.add_argument("seed", nargs="?", default="1", help="the seed (default: 1)")
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--count", type=parse_count, default=50, metavar="N", help="releases of each site (default: 50)")
    kind.add_argument(
        "--mistakes",
        type=parse_count,
        metavar="N",
        help="instead, run N seeds that mix releases with rollbacks, scaling, renames, drains and daemon restarts",
    )
    parser.add_argument(
        "--behaviors",
        type=lambda text: [Behavior(name) for name in text.split(",")],
        default=list(Behavior),
        metavar="NAME,...",
        help=f"the versions to ship between the good ones (default: {', '.join(Behavior)})",
    )
    return parser.parse_args()


def main() -> int:
    arguments = parse_arguments()
    if os.geteuid() != 0:
        sys.exit("the lab machines need root")
    folder = Path(os.environ.get("SWARM_LAB", ".lab")).absolute() / "releases"
    tree, servers = build_web_tree(folder), list(SERVERS)
    if arguments.mistakes:  # One operator at a time, because drains and restarts affect the whole cluster.
        seeds = make_seeds(arguments.seed, arguments.mistakes)
        rounds = [[(Random(seed).choice(servers), seed)] for seed in seeds]
    else:
        rounds = [[(server, arguments.seed) for server in servers]]
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are removed
    has_failed = False
    with open_lab(folder / f"lab{os.getpid()}", tree) as lab:
        for sites in rounds:
            children = [
                get_context("fork").Process(target=run_site, args=(lab, *site, arguments), daemon=True)
                for site in sites
            ]
            for child in children:
                child.start()
            for child in children:
                child.join()
                has_failed |= bool(child.exitcode)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
