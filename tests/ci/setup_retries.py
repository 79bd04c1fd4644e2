"""Gives a test a second attempt if its fixtures failed to start, for example because another test took a port.

A check never gets one, because an intermittent violation would pass. Checks are the test's body, its teardown, and any
assertion in a fixture. Each retry leaves a file with the first attempt's output. All pytest processes of a CI run write
to one directory, so the limit applies to the whole run.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest
from _pytest.runner import runtestprotocol

RETRIES_MAX = 3
"""More failed setups in one CI run are not a coincidence."""


class SetupRetrier:
    """A plugin that replaces pytest's loop over setup, call and teardown."""

    def __init__(self, logs: Path) -> None:
        self._logs = logs
        self._may_retry = False
        self._kept_logs: list[Path] = []

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        error = call.excinfo and call.excinfo.value
        if call.when == "setup":  # `pytest.fail`, skips and time limits are not an `Exception`
            self._may_retry = isinstance(error, Exception) and not isinstance(error, AssertionError | ExceptionGroup)
        elif error is not None:
            self._may_retry = False

    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        reports = runtestprotocol(item, log=False, nextitem=nextitem)
        if self._may_retry and (path := self._keep_log(reports)) and _reset_fixtures(item):
            reports = runtestprotocol(item, log=False, nextitem=nextitem)
            reports[0].user_properties.append(("first_attempt", str(path)))
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _keep_log(self, reports: list[pytest.TestReport]) -> Path | None:
        """Write the failed attempt to a new file and return its path, or None if the run has no retry left."""
        setup, teardown = reports
        self._logs.mkdir(parents=True, exist_ok=True)
        for number in range(1, RETRIES_MAX + 1):
            path = self._logs / f"failed-setup-{number}.log"
            with suppress(FileExistsError), path.open("x", errors="replace") as file:
                print(setup.nodeid, setup.longreprtext, *map("\n".join, teardown.sections), sep="\n", file=file)
                return path
        return None

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if path := dict(report.user_properties).get("first_attempt"):
            self._kept_logs.append(Path(path))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for path in self._kept_logs:
            terminalreporter.section(f"setup was retried: {path}", yellow=True)
            terminalreporter.write_line(path.read_text())


def _reset_fixtures(item: pytest.Item) -> bool:
    """Tear down the fixtures of all scopes, because pytest caches a shared fixture's error. Return whether that worked."""
    return pytest.CallInfo.from_call(lambda: item.session._setupstate.teardown_exact(None), "teardown").excinfo is None
