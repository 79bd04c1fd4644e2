"""Tests the `seeds` fixture in a pytest run of its own, in which each seed takes one second of a fake clock."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

SAMPLE = """
import itertools, time, types, pytest

@pytest.mark.stories
def test_story(seeds, monkeypatch):
    used_s = itertools.count(step=0.25)
    monkeypatch.setattr("tests.budget.os", types.SimpleNamespace(times=lambda: (next(used_s), 0, 0, 0, time.time())))
    list(seeds(budget_s=3))

def test_sample(seeds, monkeypatch, request):
    monkeypatch.setattr("tests.budget.time", types.SimpleNamespace(monotonic=itertools.count().__next__))
    drawn = []
    for seed in seeds(budget_s=3):
        drawn.append(seed)
        assert seed != 13, drawn
    limit = request.node.get_closest_marker("timeout")
    print(drawn, limit and limit.args[0])
"""


def run_sample(directory: Path, options: str) -> str:
    (directory / "test_sample.py").write_text(SAMPLE)
    (directory / "pytest.ini").write_text("[pytest]\ntimeout = 100\naddopts = -s -p tests.budget -p pytest_timeout")
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", *shlex.split(options)]
    return subprocess.run(command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True).stdout


@pytest.mark.parametrize(
    ("options", "expected"), [("", "[1, 2, 3] None"), ("--seed 4 --budget 2", "[4, 5, 6, 7, 8, 9] 200.0")]
)
def test_budget_scales_the_seeds_and_the_time_limit(tmp_path: Path, options: str, expected: str) -> None:
    assert expected in run_sample(tmp_path, options)


def test_story_counts_cpu_time_and_reports_its_seeds(tmp_path: Path) -> None:
    assert " 12 seeds  test_sample.py::test_story" in run_sample(tmp_path, "")


def test_zero_budget_runs_one_seed(tmp_path: Path) -> None:
    assert "[7] None" in run_sample(tmp_path, "--seed 7 --budget 0")


def test_failure_names_the_command_that_repeats_its_seed(tmp_path: Path) -> None:
    assert "pytest test_sample.py::test_sample --seed 13 --budget 0" in run_sample(tmp_path, "--seed 12")
