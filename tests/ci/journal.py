"""Lets a long run continue after an interruption: `--journal FILE` leaves out the tests that passed with that file."""

from __future__ import annotations

from pathlib import Path

import pytest


class Journal:
    """A plugin that appends a test to the file once its set-up, call and teardown have all passed."""

    def __init__(self, config: pytest.Config, path: Path) -> None:
        self._config, self._path = config, path
        self._finished = set(path.read_text().splitlines()) if path.exists() else set()
        self._called: set[str] = set()

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        self._config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self._finished])
        items[:] = [item for item in items if item.nodeid not in self._finished]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed or hasattr(self._config, "workerinput"):
            return
        if report.when == "call":
            self._called.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self._called:
            with self._path.open("a") as file:
                print(report.nodeid, file=file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._finished:
            session.exitstatus = pytest.ExitCode.OK
