"""Reports each failure as soon as it happens, and the wall and CPU time of each test file at the end.

CPU time counts the test process and the children that it waited for. It excludes detached daemons and the engine.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Generator

import pytest

LISTED_WALL_S_MIN = 0.5
"""Faster files only count toward the total, because there are hundreds of them."""


def _read_cpu_s() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


class ProgressReporter:
    """A plugin that measures in the processes that run tests, and prints in the one that collects their reports."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._last_cpu_s = 0.0
        self._wall_s: dict[str, float] = defaultdict(float)
        self._cpu_s: dict[str, float] = defaultdict(float)

    def pytest_runtest_logstart(self) -> None:
        self._last_cpu_s = _read_cpu_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        before_s, self._last_cpu_s = self._last_cpu_s, _read_cpu_s()
        report.user_properties.append(("cpu_s", self._last_cpu_s - before_s))
        return report

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._wall_s[report.fspath] += report.duration
        self._cpu_s[report.fspath] += dict(report.user_properties).get("cpu_s", 0.0)
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal and report.failed:
            terminal.ensure_newline()
            terminal.write_line(f"{report.nodeid}: {(report.longreprtext.splitlines() or [report.outcome])[-1]}")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        rows = [
            (wall_s, self._cpu_s[file], file) for file, wall_s in self._wall_s.items() if wall_s >= LISTED_WALL_S_MIN
        ]
        total = (sum(self._wall_s.values()), sum(self._cpu_s.values()), f"all {len(self._wall_s)} files")
        terminalreporter.section("time for each file")
        for wall_s, cpu_s, name in [*sorted(rows, reverse=True), total]:
            terminalreporter.write_line(f"{wall_s:7.1f} s wall {cpu_s:7.1f} s CPU  {name}")
