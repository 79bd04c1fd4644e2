"""Finds tests that fail as root when a tool is missing that they did not declare.

Running every test once per tool would take hours. But a test can only miss a tool that it runs, and it is skipped without a tool
that it declares. So `--trace-tools` records the tools that each test runs without declaring them, and `find_required_tools`
repeats only those combinations. They must still pass: a daemon that tries `wg` and does without it is fine.

Tools are traced by wrappers at the front of the PATH. A program that is run by its absolute path or with another PATH is not
seen, and neither is busybox, because the tests copy it into images.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

import pytest

from tests.lab.host import ROOT
from tests.needs import expand_needs, list_needs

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
_WRAPPER = '#!/bin/bash -p\necho "$PYTEST_CURRENT_TEST" 2>/dev/null >>{record}\nexec -a {program} {path} "$@"\n'


class ToolTracer:
    """A plugin for the processes that run tests. It adds what each test ran to the test's teardown report."""

    def __init__(self) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="swarm-tools-"))
        self._records = self._directory / "records"
        self._records.mkdir()
        # Some tests run programs as other users.
        self._directory.chmod(0o755)
        self._records.chmod(0o777)
        for tool, programs in TRACED_TOOLS.items():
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
        item.user_properties.append(("undeclared_tools", sorted(used.difference(expand_needs(list_needs(item))))))

    def pytest_unconfigure(self) -> None:
        shutil.rmtree(self._directory, ignore_errors=True)


class TraceWriter:
    """A plugin for the process that collects the reports. It writes a JSON object with the tests that ran each tool."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._tests: dict[str, list[str]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        for tool in dict(report.user_properties).get("undeclared_tools", ()):
            self._tests[tool].append(report.nodeid)

    def pytest_sessionfinish(self) -> None:
        self._file.write_text(json.dumps(self._tests, indent=1))


def register_plugins(config: pytest.Config) -> None:
    if not (file := config.getoption("--trace-tools")):
        return
    is_worker = hasattr(config, "workerinput")
    if is_worker or not config.getoption("numprocesses", None):
        config.pluginmanager.register(ToolTracer())
    if not is_worker:
        config.pluginmanager.register(TraceWriter(file))


def find_required_tools(trace: Path, directory: Path) -> list[str]:
    """Hide each tool of a trace in turn, and repeat its tests in `directory`. Return the tools without which any failed."""
    required = []
    for tool, tests in json.loads(trace.read_text()).items():
        command = [ROOT / ".ci/bare", "--without", " ".join(TRACED_TOOLS[tool]), sys.executable, "-m", "pytest", "-q"]
        if subprocess.run([*command, *tests], cwd=directory, env=os.environ | {"PYTHONPATH": str(ROOT)}).returncode:
            required.append(tool)
    return required
