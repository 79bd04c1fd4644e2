"""Reports flaky tests, which passed only on a retry, and limits how many are allowed.

`.ci/run` retries a failed test once, because on a busy machine real daemons and engines may take longer than a test
waits. Such a test still needs fixing, so the summary lists it. Several of them in one run are not a coincidence.
Failures are also reported immediately, because a full run takes a long time.
"""

from __future__ import annotations

import pytest

ACCIDENTS_MAX = 3
"""The maximum number of tests per run that may need a retry."""
SHOWN_LINES_MAX = 40


class RetryReporter:
    """A plugin that counts retried tests in the process that prints the summary."""

    def __init__(self, config: pytest.Config) -> None:
        self.config = config
        self.tests: dict[str, str] = {}

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        terminal = self.config.pluginmanager.get_plugin("terminalreporter")
        if terminal and report.outcome in ("rerun", "failed"):
            terminal.ensure_newline()
            terminal.write_line(f"{report.nodeid}: {(report.longreprtext.splitlines() or [report.outcome])[-1]}")
        if report.outcome == "rerun":  # set by the pytest-rerunfailures plugin
            self.tests[report.nodeid] = report.longreprtext

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if len(self.tests) > ACCIDENTS_MAX and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for test, why in sorted(self.tests.items()):
            terminalreporter.write_line(f"failed at the first try: {test}", yellow=True)
            terminalreporter.write_line("\n".join(why.splitlines()[-SHOWN_LINES_MAX:]))
        if len(self.tests) > ACCIDENTS_MAX:
            terminalreporter.write_line(
                f"more than {ACCIDENTS_MAX} tests needed a second try: that is a failure", red=True
            )
