"""Finds tests that fail as root when a tool is missing that they did not declare: `python -m tests.missing_tools TRACE`.

Running every test once per tool would take hours. But a test can only miss a tool that it runs, and it is skipped without a tool
that it declares. So `.ci/full` records which tools each test runs, and repeats only the remaining combinations:

1. The run without root lists the tests that may do more as root (`SWARM_ROOT_TESTS_TO`): those that were skipped, have an
   optional need, or tried to run one of `PRIVILEGED_PROGRAMS`.
2. The run of that list as root records the tools that each test ran without declaring them (`SWARM_TOOL_TRACE_TO`).
3. This program hides each such tool in turn (`.ci/bare --without`) and repeats those tests. They must still pass: a daemon that
   tries `wg` and does without it is fine.

Tools are traced by wrappers at the front of the PATH. A program that is run by its absolute path or with another PATH is not
seen, and neither is busybox, because the tests copy it into images.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path

import pytest
from attrs import asdict, frozen

from tests.needs import expand_needs, list_needs

ROOT = Path(__file__).parents[1]
ROOT_TESTS_TO = "SWARM_ROOT_TESTS_TO"
TOOL_TRACE_TO = "SWARM_TOOL_TRACE_TO"

TRACED_TOOLS: dict[str, tuple[str, ...]] = {
    "ip": ("ip", "bridge", "tc"),
    "iptables": tuple(
        family + backend + action
        for family in ("iptables", "ip6tables")
        for backend in ("", "-nft", "-legacy")
        for action in ("", "-save", "-restore")
    ),
    "sysctl": ("sysctl", "ps", "pgrep"),
    **{
        name: (name,)
        for name in ("nft", "conntrack", "wg", "docker", "dockerd", "git", "prometheus", "systemd-analyze")
    },
    **{name: (name,) for name in ("mkfs.ext4", "mkfs.xfs", "mkfs.btrfs")},
}
"""The programs of each tool. They come in one Debian package, so they are missing together."""
PRIVILEGED_PROGRAMS = ("unshare", "nsenter", "mount", "chroot")
"""A test that tries one of these without root probably takes another path as root."""
BUDGET_S = 140.0
"""The default limit for the recorded duration of all repeated tests. Starting pytest adds a few seconds for each tool."""

_WRAPPER = '#!/bin/bash -p\necho "$PYTEST_CURRENT_TEST" 2>/dev/null >>{record}\nexec -a {program} {path} "$@"\n'


@frozen
class Trace:
    """One test's use of undeclared tools."""

    test: str
    tools: Sequence[str]
    setup_s: float
    duration_s: float
    """The test's duration in seconds, excluding setup."""

    @property
    def file(self) -> str:
        return self.test.partition("::")[0]


class ToolTracer:
    """A plugin for the processes that run tests. It adds what each test ran to the test's teardown report."""

    def __init__(self) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="swarm-tools-"))
        self._records = self._directory / "records"
        self._records.mkdir()
        # Some tests run programs as other users.
        self._directory.chmod(0o755)
        self._records.chmod(0o777)
        for tool, programs in (TRACED_TOOLS | {name: (name,) for name in PRIVILEGED_PROGRAMS}).items():
            for program in programs:
                if path := shutil.which(program):
                    record, wrapper = shlex.quote(str(self._records / tool)), self._directory / program
                    wrapper.write_text(_WRAPPER.format(record=record, program=program, path=shlex.quote(path)))
                    wrapper.chmod(0o755)
        os.environ["PATH"] = f"{self._directory}:{os.environ['PATH']}"

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.when != "teardown":
            return
        # A record lists the tests that started the callers of a tool. A test also answers for the daemons of fixtures that it may
        # share, but not for those of another directory: session fixtures keep running until the end.
        used, directory = set[str](), Path(item.nodeid.partition("::")[0]).parent
        for record in list(self._records.iterdir()):
            starters = record.read_text(errors="replace").splitlines()
            record.unlink()
            if any(not test or Path(test.partition("::")[0]).parent == directory for test in starters):
                used.add(record.name)
        undeclared = (used & TRACED_TOOLS.keys()).difference(expand_needs(list_needs(item)))
        wants_root = bool(used.intersection(PRIVILEGED_PROGRAMS) or list_needs(item, optional=True))
        item.user_properties += [("undeclared_tools", sorted(undeclared)), ("wants_root", wants_root)]

    def pytest_unconfigure(self) -> None:
        shutil.rmtree(self._directory, ignore_errors=True)


class TraceWriter:
    """A plugin for the process that collects the reports. It writes the files of steps 1 and 2."""

    def __init__(self, root_tests_file: str, trace_file: str) -> None:
        self._root_tests_file, self._trace_file = root_tests_file, trace_file
        self._root_tests: dict[str, None] = {}
        self._skipped: set[str] = set()
        self._traces: list[Trace] = []
        self._durations_s: dict[tuple[str, str | None], float] = defaultdict(float)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test, properties = report.nodeid, dict(report.user_properties)
        self._durations_s[test, report.when] = report.duration
        if report.skipped:
            self._skipped.add(test)
        if report.skipped or properties.get("wants_root"):
            self._root_tests[test] = None
        tools = properties.get("undeclared_tools")
        if report.when == "teardown" and isinstance(tools, list) and tools and test not in self._skipped:
            duration_s = self._durations_s[test, "call"] + report.duration
            self._traces.append(Trace(test, tools, self._durations_s[test, "setup"], duration_s))

    def pytest_sessionfinish(self) -> None:
        if self._root_tests_file:
            Path(self._root_tests_file).write_text("".join(f"{test}\n" for test in self._root_tests))
        if self._trace_file:
            Path(self._trace_file).write_text(json.dumps([asdict(trace) for trace in self._traces], indent=1))


def register_plugins(config: pytest.Config) -> None:
    """Trace this pytest run if the environment names a file for the result."""
    files = os.environ.get(ROOT_TESTS_TO, ""), os.environ.get(TOOL_TRACE_TO, "")
    if not any(files) or config.option.collectonly:
        return
    is_worker = hasattr(config, "workerinput")
    if is_worker or not config.getoption("numprocesses", None):
        config.pluginmanager.register(ToolTracer())
    if not is_worker:
        config.pluginmanager.register(TraceWriter(*files))


def select_tests(traces: Sequence[Trace], budget_s: float, seed: str) -> dict[str, list[str]]:
    """Return the tests to repeat without each tool, in their original order. All are selected if they fit into the budget.

    Otherwise half of the budget goes to the fastest tests, which are then checked on every commit. The other half goes to a
    random sample, so that the slow tests are checked over several commits.
    """
    # Tests of one file share fixtures, and the recorded run charged the whole setup to the first of them.
    setup_s: dict[str, float] = defaultdict(float)
    for trace in traces:
        setup_s[trace.file] = max(setup_s[trace.file], trace.setup_s)
    pairs = [(tool, trace) for trace in traces for tool in trace.tools]
    fastest_first = sorted(pairs, key=lambda pair: setup_s[pair[1].file] + pair[1].duration_s)
    shuffled = random.Random(seed).sample(pairs, len(pairs))

    selected, started, spent_s = set[tuple[str, str]](), set[tuple[str, str]](), 0.0
    for candidates, limit_s in ((fastest_first, budget_s / 2), (shuffled, budget_s)):
        for tool, trace in candidates:
            shares_setup = (tool, trace.file) in started
            cost_s = trace.duration_s + (trace.setup_s if shares_setup else setup_s[trace.file])
            if (tool, trace.test) not in selected and spent_s + cost_s <= limit_s:
                selected.add((tool, trace.test))
                started.add((tool, trace.file))
                spent_s += cost_s

    tests: dict[str, list[str]] = {}
    for tool, trace in pairs:
        if (tool, trace.test) in selected:
            tests.setdefault(tool, []).append(trace.test)
    return tests


def run_without(tool: str, tests: Iterable[str]) -> bool:
    """Run the tests with the tool hidden. Return whether they passed."""
    command = [str(ROOT / ".ci/bare"), "--without", " ".join(TRACED_TOOLS[tool]), sys.executable, "-m", "pytest", "-q"]
    environment = {name: value for name, value in os.environ.items() if name not in (ROOT_TESTS_TO, TOOL_TRACE_TO)}
    return subprocess.run([*command, *tests], env=environment, check=False).returncode == 0


def main() -> None:
    parser = argparse.ArgumentParser(description="Repeat tests without the tools that they ran but did not declare.")
    parser.add_argument("trace", type=Path, help=f"the file that a run with {TOOL_TRACE_TO} wrote")
    parser.add_argument("--budget", type=float, default=BUDGET_S, metavar="SECONDS", help="`inf` repeats all tests")
    parser.add_argument("--seed", default="", help="chooses the sample if the budget is too small")
    options = parser.parse_args()
    traces = [Trace(**fields) for fields in json.loads(options.trace.read_text())]
    selection = select_tests(traces, options.budget, options.seed)
    failed = []
    for tool in TRACED_TOOLS:
        tests, total = selection.get(tool, []), sum(tool in trace.tools for trace in traces)
        print(f"{tool}: {total} tests ran it without declaring it; repeating {len(tests)} without it", flush=True)
        if tests and not run_without(tool, tests):
            failed.append(tool)
    if failed:
        sys.exit(f"tests fail without {', '.join(failed)}: declare the tool with `pytest.mark.needs`, or do without it")


if __name__ == "__main__":
    main()
