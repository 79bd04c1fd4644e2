"""Runs every benchmark at a small scale, without checking its measurements."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks._scale import SHORT_VARIABLE

ROOT = Path(__file__).parents[2]
NAMES = sorted(path.stem for path in (ROOT / "benchmarks").glob("[a-z]*.py"))
OPTIONAL_NEEDS = {
    "command": ("docker",),
    "encryption": ("wireguard",),
    "keys": ("engine", "docker"),
    "laptop": ("own-engine",),
    "port_changes": ("own-engine",),
    "port_throughput": ("own-engine",),
    "rollout": ("own-engine",),
}
"""Optional host requirements that let these benchmarks take additional measurements."""
MARKS = {"usage": (pytest.mark.lab,)}


def list_marks(name: str) -> list[pytest.MarkDecorator]:
    return [pytest.mark.needs(*OPTIONAL_NEEDS.get(name, ()), optional=True), *MARKS.get(name, ())]


@pytest.mark.integration
@pytest.mark.parametrize("name", [pytest.param(name, marks=list_marks(name)) for name in NAMES])
def test_benchmark_runs(name: str) -> None:
    run = subprocess.run(
        [sys.executable, "-m", "benchmarks", name],
        cwd=ROOT,
        env={**os.environ, SHORT_VARIABLE: "1"},
        capture_output=True,
        text=True,
        timeout=580,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    assert len(run.stdout.splitlines()) > 2, "it prints figures"
