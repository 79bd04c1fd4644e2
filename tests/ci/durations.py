"""Measures the tests, and keeps the costs of the expensive ones in `tests/durations.txt`.

CPU time counts the test process and the children that it waited for. It excludes detached daemons and the engine. Wall
time excludes the time that the test waited for a processor, so that a run in the background records similar costs.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Generator, Mapping
from pathlib import Path

import pytest
from attrs import frozen

RECORD = Path(__file__).parents[1] / "durations.txt"
RECORDED_WALL_S_MIN = 0.3
LISTED_FILES_MAX = 25
_HEADER = (
    "# Wall and CPU seconds of each test function, with all its cases. `pytest --record-durations` updates them.\n"
)


@frozen
class Cost:
    wall_s: float = 0.0
    cpu_s: float = 0.0

    def __add__(self, other: Cost) -> Cost:
        return Cost(self.wall_s + other.wall_s, self.cpu_s + other.cpu_s)


def get_function(nodeid: str) -> str:
    return nodeid.partition("[")[0]


def get_file(nodeid: str) -> str:
    return nodeid.partition("::")[0]


def read_costs(record: Path = RECORD) -> dict[str, Cost]:
    """Return the recorded cost of each test function. Each file's name is on a line above its functions."""
    costs, file = {}, ""
    for line in record.read_text().splitlines()[1:]:
        match line.split():
            case [wall_s, cpu_s, function]:
                costs[f"{file}::{function}"] = Cost(float(wall_s), float(cpu_s))
            case _:
                file = line
    return costs


def write_costs(costs: Mapping[str, Cost], record: Path = RECORD) -> None:
    rows: dict[str, str] = defaultdict(str)
    for name, cost in sorted(costs.items()):
        if cost.wall_s >= RECORDED_WALL_S_MIN:
            file, _, function = name.partition("::")
            rows[file] += f"  {cost.wall_s:.1f} {cost.cpu_s:.1f} {function}\n"
    record.write_text(_HEADER + "".join(f"{file}\n{text}" for file, text in rows.items()))


def sum_by_file(costs: Mapping[str, Cost]) -> defaultdict[str, Cost]:
    files: defaultdict[str, Cost] = defaultdict(Cost)
    for name, cost in costs.items():
        files[get_file(name)] += cost
    return files


def _read_clocks() -> Cost:
    times, statistics = os.times(), Path("/proc/thread-self/schedstat")
    waited_s = int(statistics.read_text().split()[1]) / 1e9 if statistics.exists() else 0.0
    return Cost(times.elapsed - waited_s, times.user + times.system + times.children_user + times.children_system)


class DurationReporter:
    """A plugin that reports each failure as soon as it happens, and the longest files at the end."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._start = Cost()
        self._costs: dict[str, Cost] = defaultdict(Cost)
        self._incomplete: set[str] = set()

    def pytest_runtest_logstart(self) -> None:
        self._start = _read_clocks()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":  # Until then, the test's patches of `os` and `Path` are in place.
            end = _read_clocks()
            report.user_properties.append(("cost", (end.wall_s - self._start.wall_s, end.cpu_s - self._start.cpu_s)))
        return report

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        function = get_function(report.nodeid)
        self._costs[function] += Cost(*dict(report.user_properties).get("cost", ()))
        if not report.passed:
            self._incomplete.add(function)
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal and report.failed:
            terminal.ensure_newline()
            terminal.write_line("\n".join([f"{report.nodeid} FAILED:", *report.longreprtext.splitlines()[-30:]]))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        files = sorted(sum_by_file(self._costs).items(), key=lambda row: -row[1].wall_s)
        terminalreporter.section("the longest files")
        for name, cost in [*files[:LISTED_FILES_MAX], (f"all {len(files)} files", sum(self._costs.values(), Cost()))]:
            terminalreporter.write_line(f"{cost.wall_s:7.1f} s wall {cost.cpu_s:7.1f} s CPU  {name}")

    def pytest_sessionfinish(self) -> None:
        if self._config.getoption("--record-durations") and not hasattr(self._config, "workerinput"):
            costs = read_costs()
            # A function with a skipped or failed case may cost more than it did in this run.
            costs |= {
                name: cost for name, cost in self._costs.items() if name not in self._incomplete or name not in costs
            }
            write_costs({name: cost for name, cost in costs.items() if self._exists(name)})

    def _exists(self, function: str) -> bool:
        """Return whether a test has just run, or is still defined in its file."""
        file = self._config.rootpath / get_file(function)
        return function in self._costs or (file.exists() and function.split("::")[1] in file.read_text())
