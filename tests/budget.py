"""Gives random tests a time budget instead of a number of seeds, so that a run takes the same time on any machine.

    def test_stories(seeds):
        for seed in seeds(budget_s=30):
            run_story(seed)

`--seed` sets the first seed, and `--budget` multiplies every budget. A test always runs its first seed, and finishes each
seed that it begins. So `--seed N --budget 0` repeats exactly one. A test that is marked `stories` counts only CPU time,
because it runs at a low priority.
"""

from __future__ import annotations

import itertools
import os
import shlex
import time
from collections.abc import Callable, Iterator

import pytest

_DRAWN = pytest.StashKey[range]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seed", type=int, default=1, help="the first seed of each random test")
    parser.addoption("--budget", type=float, default=1.0, metavar="FACTOR", help="scale the time of each random test")


@pytest.fixture
def seeds(request: pytest.FixtureRequest) -> Callable[[float], Iterator[int]]:
    """Return `seeds(budget_s)`, which yields consecutive seeds until the time is used up."""
    first, factor = request.config.getoption("--seed"), request.config.getoption("--budget")

    def draw(budget_s: float) -> Iterator[int]:
        read_clock = _read_cpu_s if request.node.get_closest_marker("stories") else time.monotonic
        deadline = read_clock() + budget_s * factor
        for seed in itertools.count(first):
            request.node.stash[_DRAWN] = range(first, seed + 1)
            yield seed
            if read_clock() >= deadline:
                return

    return draw


def _read_cpu_s() -> float:
    return sum(os.times()[:4])


def pytest_itemcollected(item: pytest.Item) -> None:
    """Let the time limit of a random test grow with its budget."""
    factor = item.config.getoption("--budget")
    if factor > 1 and "seeds" in getattr(item, "fixturenames", ()):
        mark = item.get_closest_marker("timeout")
        limit_s = mark.args[0] if mark else float(item.config.getini("timeout"))
        item.add_marker(pytest.mark.timeout(limit_s * factor), append=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Report how many seeds ran, and how to repeat the one that failed."""
    report = yield
    if report.when == "call" and (drawn := item.stash.get(_DRAWN, None)):
        report.user_properties.append(("seeds", len(drawn)))
        if report.failed:
            soak = " --soak" if item.get_closest_marker("soak") else ""
            command = f"pytest {shlex.quote(item.nodeid)}{soak} --seed {drawn[-1]} --budget 0"
            report.sections.append(("To repeat the last seed", command))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for report in terminalreporter.getreports("passed"):
        if count := dict(report.user_properties).get("seeds"):
            terminalreporter.write_line(f"{count:7} seeds  {report.nodeid}")
