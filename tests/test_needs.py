"""The `needs` marker, and the search for tools that tests use without declaring them."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.missing_tools import ROOT, ROOT_TESTS_TO, TOOL_TRACE_TO, Trace, select_tests
from tests.needs import FEATURES, expand_needs

EXAMPLES = """
import os, shutil, subprocess, pytest

@pytest.mark.needs("git")
def test_declared():
    subprocess.run(["git", "--version"], check=True)

def test_undeclared():
    subprocess.run(["sh", "-c", "git --version"], check=True)

def test_tolerant():
    if shutil.which("git"):
        subprocess.run(["git", "--version"], check=True)

def test_plain():
    as_foreign_daemon = os.environ | {"PYTEST_CURRENT_TEST": "elsewhere/test_other.py::test (setup)"}
    if shutil.which("git"):
        subprocess.run(["git", "--version"], env=as_foreign_daemon)

def test_privileged():
    subprocess.run(["unshare", "--net", "true"])

@pytest.mark.needs("prometheus", optional=True)
def test_optional():
    pass

@pytest.fixture(scope="module")
def broken():
    raise AssertionError("set up although the need is not met")

@pytest.mark.needs(probe=lambda: "no moon")
def test_unmet(broken):
    pass
"""


def run_python(directory: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run Python in a directory that has the example tests and this project's pytest plugins."""
    (directory / "test_examples.py").write_text(EXAMPLES)
    (directory / "pytest.ini").write_text("[pytest]\naddopts = -p tests.conftest\nmarkers = needs\n")
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": "", ROOT_TESTS_TO: "", TOOL_TRACE_TO: ""}
    return subprocess.run(
        [sys.executable, *arguments], cwd=directory, env=environment | variables, capture_output=True, text=True
    )


def test_no_test_skips_except_by_the_marker() -> None:
    skips = re.compile(r"pytest\.(mark\.(skip|docker)|skip\b|importorskip)")
    files = [str(path.relative_to(ROOT)) for path in (ROOT / "tests").rglob("*.py") if skips.search(path.read_text())]
    assert files == ["tests/needs.py"], "declare what the test requires with `pytest.mark.needs`"


def test_included_needs_come_first() -> None:
    assert expand_needs(["xfs", "root"]) == ["root", "mkfs.xfs", "xfs"]
    assert set(expand_needs(FEATURES)) > set(FEATURES)


def test_unknown_need_is_an_error() -> None:
    with pytest.raises(pytest.UsageError, match="unknown need 'ntf'"):
        expand_needs(["ntf"])


def test_unmet_need_skips_unless_it_is_required(tmp_path: Path) -> None:
    arguments = ("-m", "pytest", "-k", "test_declared or test_unmet")
    skipped = run_python(tmp_path, *arguments, PATH="/nonexistent")
    assert skipped.returncode == 0, skipped.stdout + skipped.stderr
    assert "1 SKIPPED: git is not installed\n1 SKIPPED: no moon" in skipped.stdout
    required = run_python(tmp_path, *arguments, "--require=git", PATH="/nonexistent")
    assert required.returncode == 1 and "--require names git, but git is not installed" in required.stdout


@pytest.mark.needs("git", "unshare", "bash")
@pytest.mark.parametrize("workers", ["0", "1"])
def test_trace_lists_root_tests_and_undeclared_tools(tmp_path: Path, workers: str) -> None:
    result = run_python(tmp_path, "-m", "pytest", "-n", workers, **{ROOT_TESTS_TO: "root", TOOL_TRACE_TO: "trace"})
    assert result.returncode == 0, result.stdout + result.stderr
    assert re.findall("::(.*)", (tmp_path / "root").read_text()) == ["test_privileged", "test_optional", "test_unmet"]
    traces = {
        trace["test"].partition("::")[2]: trace["tools"] for trace in json.loads((tmp_path / "trace").read_text())
    }
    assert traces == {"test_undeclared": ["git"], "test_tolerant": ["git"]}


@pytest.mark.needs("tmpfs", "git", "bash")
def test_test_that_fails_without_an_undeclared_tool_is_found(tmp_path: Path) -> None:
    run_python(tmp_path, "-m", "pytest", **{TOOL_TRACE_TO: "trace"})
    result = run_python(tmp_path, "-m", "tests.missing_tools", "trace")
    assert result.returncode == 1 and "tests fail without git" in result.stderr, result.stdout + result.stderr
    assert "FAILED test_examples.py::test_undeclared" in result.stdout and "1 failed, 1 passed" in result.stdout


def test_selection_keeps_the_budget_and_reaches_every_test_over_time() -> None:
    fast = Trace("fast.py::test", ["nft"], 0, 1)
    slow = [Trace(f"slow{number}.py::test", ["nft"], 0, 30) for number in range(5)]
    samples = [select_tests([*slow, fast], 50, str(seed))["nft"] for seed in range(50)]
    assert all(len(sample) == 2 and fast.test in sample for sample in samples)
    assert {sample[0] for sample in samples} == {trace.test for trace in slow}


def test_selection_charges_a_shared_fixture_once_per_tool() -> None:
    traces = [Trace("a.py::first", ["nft", "wg"], 20, 5), Trace("a.py::second", ["nft", "wg"], 0, 1)]
    assert select_tests(traces, 19, "") == {}
    assert select_tests(traces, 100, "") == {tool: ["a.py::first", "a.py::second"] for tool in ("nft", "wg")}
