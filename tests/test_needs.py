"""The `needs` marker, and the search for tools that tests use without declaring them."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.ci.missing_tools import find_required_tools
from tests.lab.host import ROOT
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
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""}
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


def test_requiring_all_needs_includes_the_optional_ones(tmp_path: Path) -> None:
    result = run_python(tmp_path, "-m", "pytest", "-k", "test_optional", "--require=all", PATH="/nonexistent")
    assert result.returncode == 1 and "prometheus is not installed" in result.stdout


@pytest.mark.needs("git", "bash")
@pytest.mark.parametrize("workers", ["0", "1"])
def test_trace_lists_undeclared_tools(tmp_path: Path, workers: str) -> None:
    result = run_python(tmp_path, "-m", "pytest", "-n", workers, "--trace-tools=trace")
    assert result.returncode == 0, result.stdout + result.stderr
    tests = ["test_examples.py::test_undeclared", "test_examples.py::test_tolerant"]
    assert json.loads((tmp_path / "trace").read_text()) == {"git": tests}


@pytest.mark.needs("tmpfs", "git", "bash")
def test_test_that_fails_without_an_undeclared_tool_is_found(tmp_path: Path, capfd) -> None:
    run_python(tmp_path, "-m", "pytest", "--trace-tools=trace")
    assert find_required_tools(tmp_path / "trace", tmp_path) == ["git"]
    output = capfd.readouterr().out
    assert "FAILED test_examples.py::test_undeclared" in output and "1 failed, 1 passed" in output
