"""Repeats the tests under other conditions: without root, without a tool, on other Pythons, and with coverage."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from tests.ci.missing_tools import find_required_tools
from tests.lab.host import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.timeout(4 * 3600)]

PYTEST = (sys.executable, "-m", "pytest", "-q")
WITHOUT_LABS = ("--group=unit", "--group=simulated", "--group=host", "-n", "4")
COVERED_PACKAGES = ("raft", "plan", "wire", "runtime")
COVERING_TESTS = (
    *(f"tests/{package}" for package in COVERED_PACKAGES),
    *(f"tests/sim/test_{name}.py" for name in ("seeds", "port_forward", "audit")),
    "tests/ports/volumes/test_procedures.py",
)
COVERAGE_MIN = 0.95


def run(*command, **variables) -> None:
    subprocess.run(command, cwd=ROOT, env=os.environ | variables, check=True)


@pytest.mark.needs("tmpfs", "user-namespace")
def test_tests_pass_without_root_and_optional_tools() -> None:
    run(".ci/bare", *PYTEST, *WITHOUT_LABS)
    run(".ci/bare", *PYTEST, "--group=alone")


@pytest.mark.needs("tmpfs")
def test_tests_pass_without_the_tools_that_they_do_not_declare(tmp_path) -> None:
    run(*PYTEST, *WITHOUT_LABS, f"--trace-tools={tmp_path}/trace")
    assert not find_required_tools(tmp_path / "trace", ROOT), "declare the tool with `pytest.mark.needs`"


@pytest.mark.needs("micromamba")
@pytest.mark.parametrize("version", ["3.11", "3.12", "3.13", "3.14"])
def test_readme_targets_pass_on_an_older_python(tmp_path, version) -> None:
    run("micromamba", "create", "-q", "-y", "-p", tmp_path / "python", "-c", "conda-forge", f"python={version}")
    run("make", "test", "demo", f"PYTHON={tmp_path}/python/bin/python", f"VENV={tmp_path}/venv")


def test_decisions_and_transport_are_covered(tmp_path) -> None:
    coverage, data = (sys.executable, "-m", "coverage"), str(tmp_path / "data")
    run(*coverage, "run", "-m", "pytest", "-q", "-m", "not stories", *COVERING_TESTS, COVERAGE_FILE=data)
    run(*coverage, "json", "-o", tmp_path / "report", COVERAGE_FILE=data)
    files = json.loads((tmp_path / "report").read_text())["files"]
    for package in COVERED_PACKAGES:
        parts = [file["summary"] for name, file in files.items() if name.startswith(f"swarm/{package}/")]
        for covered, total in (("covered_lines", "num_statements"), ("covered_branches", "num_branches")):
            ratio = sum(part[covered] for part in parts) / sum(part[total] for part in parts)
            assert ratio >= COVERAGE_MIN, f"{covered} of {package}; see `coverage report -m --data-file {data}`"
