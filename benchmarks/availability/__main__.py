"""Applies the same events to examples/shop under several systems, and writes their cost into docs/benchmarks.md.

    python -m benchmarks.availability      # as root, on an idle machine

The page describes the method. Results are saved after each event, so `--continue` resumes an interrupted run. A system
that does not recover from an event gets new servers for the next one.

Exit codes: 1 if the lab failed to measure an event; 2 if the run did not start.
"""

from __future__ import annotations

import argparse
import fnmatch
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.availability.results import COLUMNS, TABLES, Results, format_outcome
from benchmarks.report import host, page
from tests.lab.events import EVENTS, measure_event, prepare_next_event
from tests.lab.machines import Lab
from tests.lab.shop import open_shop
from tests.lab.systems import Swarm, SwarmHighlyAvailable
from tests.lab.trees import Tree, build_tree, run_in_tree

PROGRAMS = ("debootstrap", "ip", "mkfs.ext4", "nft", "nsenter", "ssh-keygen", "unshare")
SERVER_PACKAGES = {
    "Python": "python3",
    "Docker Engine": "docker.io",
    "Docker Compose": "docker-compose",
    "HAProxy": "haproxy",
}


def measure_system(name: str, events: Sequence[str], directory: Path, run: dict[str, Any]) -> None:
    """Measure and store these events. A failure of the lab skips one event."""
    column, remaining, lab = COLUMNS[name], list(events), Lab(f"shop-{name}")

    def report(text: str) -> None:
        print(f"{time.strftime('%T')} {name:<12} {text}", file=sys.stderr, flush=True)

    while remaining:
        report("deploying the shop on new servers")
        with open_shop(lab.name, column.driver, column.servers) as shop:
            while remaining:
                event, started_at = remaining.pop(0), time.monotonic()
                report(f"{event} ({len(events) - len(remaining)} of {len(events)})")
                try:
                    outcome = measure_event(shop, EVENTS[event])
                    results = Results.load(directory)
                    results.add(f"{name}/{event}", outcome, round(time.monotonic() - started_at), run)
                    results.save(directory)
                    report(f"{event}: {format_outcome(outcome)}")
                    if outcome.problem or (remaining and not prepare_next_event(shop)):
                        break
                except Exception:
                    report(f"{event}: the lab failed\n{traceback.format_exc()}")
                    break
        if remaining and lab.logs.exists():
            kept = shutil.copytree(lab.logs, f"{lab.logs}-until-{event}", dirs_exist_ok=True)
            report(f"the logs so far are in {kept}")


def plan_events(systems: Sequence[str], patterns: Sequence[str], done: Results) -> dict[str, list[str]]:
    """Return the selected events that each selected system can run and has no result for."""
    events = [event for event in EVENTS if any(fnmatch.fnmatch(event, pattern) for pattern in patterns)]
    plan = {
        name: [
            event
            for event in events
            if event in column.events and column.can_run(EVENTS[event]) and f"{name}/{event}" not in done.cells
        ]
        for name, column in COLUMNS.items()
    }
    return {name: plan[name] for name in systems if plan[name]}


def parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", nargs="+", choices=COLUMNS, default=list(COLUMNS), help="default: all")
    parser.add_argument("--events", nargs="+", default=["*"], metavar="PATTERN", help=f"of {', '.join(EVENTS)}")
    parser.add_argument("--continue", dest="resume", action="store_true", help="skip the events that have results")
    parser.add_argument("--allow-busy", action="store_true", help="run on a busy machine; the page then says so")
    parser.add_argument("--results", type=Path, default=page.RESULTS, metavar="DIR", help="default: benchmarks/results")
    parser.add_argument("--page", type=Path, default=page.PAGE, metavar="FILE", help="default: docs/benchmarks.md")
    options = parser.parse_args(arguments)
    if unknown := [pattern for pattern in options.events if not fnmatch.filter(EVENTS, pattern)]:
        parser.error(f"no event matches {unknown[0]!r}; there are {', '.join(EVENTS)}")
    if not options.page.is_file():
        parser.error(f"{options.page} does not exist; start with a copy of docs/benchmarks.md")
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure the events, write the page, and return the exit code."""
    options = parse_arguments(arguments)
    if plan := plan_events(
        options.systems, options.events, Results.load(options.results) if options.resume else Results()
    ):
        drivers = {COLUMNS[name].driver for name in plan}
        programs = list(PROGRAMS)
        if any(not issubclass(driver, Swarm) for driver in drivers):
            programs.append("traefik")
        if SwarmHighlyAvailable in drivers:
            programs += ["ssh", "weed"]
        run = host.begin_run(programs, allow_busy=options.allow_busy)
        if run is None:
            return 2
        for driver in drivers:
            driver.build_images()
        for title, package in SERVER_PACKAGES.items():
            version = run_in_tree(build_tree(Tree.NODE), f"dpkg-query --show {package}")
            run["versions"][title] = host.parse_version(version)
        results = Results.load(options.results)
        for key in (f"{name}/{event}" for name, events in plan.items() for event in events):
            results.cells.pop(key, None)  # `--continue` must not take an older run's cells for this one's.
        results.save(options.results)
        for name, events in plan.items():
            try:
                measure_system(name, events, options.results, run)
            except Exception:
                print(f"{name}: the shop could not be deployed\n{traceback.format_exc()}", file=sys.stderr)
    results = Results.load(options.results)
    options.page.write_text(page.update_blocks(options.page.read_text(), results.render()))
    print(*(results.render()[name] for name in TABLES), sep="\n\n")
    print(f"wrote {options.page}", file=sys.stderr)
    if missing := plan_events(options.systems, options.events, results):
        print(f"some events of {', '.join(missing)} are not measured; run again with --continue", file=sys.stderr)
    return 1 if missing else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the servers, as Ctrl-C does
    sys.exit(main())
