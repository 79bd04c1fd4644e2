"""No way of selecting tests loses one, and an interrupted run repeats exactly those that have not passed."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.ci import tiers
from tests.ci.durations import Cost, read_costs, write_costs
from tests.ci.tiers import Group, find_group, is_quick, select_share
from tests.lab.host import ROOT

EXAMPLES = """
import os, pytest

@pytest.fixture
def fails_in_teardown():
    yield
    assert os.path.exists("fixed")

def test_good(): pass
def test_bad(): assert os.path.exists("fixed")
def test_bad_teardown(fails_in_teardown): pass

@pytest.mark.soak
def test_interrupted():
    if not os.path.exists("fixed"):
        os._exit(9)
"""


@given(st.dictionaries(st.text(), st.integers(1, 500)), st.integers(0, 5000), st.integers(1, 6))
def test_consecutive_turns_select_everything_once_at_a_similar_cost(costs, first, count) -> None:
    shares = [select_share(costs, turn, count) for turn in range(first, first + count)]
    assert sorted(name for share in shares for name in share) == sorted(costs)
    totals = [sum(costs[name] for name in share) for share in shares]
    assert max(totals) - min(totals) <= max(costs.values(), default=0)


def test_group_follows_the_strictest_marker() -> None:
    assert find_group("tests/lab/test_a.py", {"lab", "alone", "needs"}) is Group.ALONE
    assert find_group("tests/plan/test_a.py", {"needs"}) is Group.HOST
    assert find_group("tests/plan/test_a.py", ()) is Group.SIMULATED
    assert find_group("tests/wire/test_a.py", ()) is Group.UNIT


@pytest.mark.parametrize(
    ("marks", "cost", "expected"),
    [
        ((), Cost(), True),
        ((), Cost(1, 1), False),
        ((), Cost(9, 0), False),
        ({"hypothesis"}, Cost(1, 1), True),
        ({"needs"}, Cost(), False),
        ({"lab"}, Cost(), False),
    ],
)
def test_recorded_cost_decides_what_is_quick(marks, cost, expected) -> None:
    assert is_quick("tests/wire/test_a.py", marks, cost, file_cost=Cost(60, 60)) is expected


def test_named_paths_exist() -> None:
    directories = tiers.DAEMON_DIRECTORIES + tiers.SIMULATOR_DIRECTORIES + tiers.PURE_DIRECTORIES
    assert not [path for path in (tiers.SMOKE_FILE, *tiers.IN_EVERY_SHARE, *directories) if not (ROOT / path).exists()]


def test_record_keeps_only_expensive_tests(tmp_path) -> None:
    costs = {"a.py::test_a": Cost(2.5, 1), "b.py::Suite::test_b": Cost(7, 0)}
    write_costs(costs | {"a.py::test_cheap": Cost(0.01, 0.01)}, tmp_path / "record")
    assert read_costs(tmp_path / "record") == costs


@pytest.mark.slow
def test_journal_continues_an_interrupted_run(tmp_path) -> None:
    (tmp_path / "test_examples.py").write_text(EXAMPLES)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p tests.conftest\nmarkers = soak\n")

    def run(*options: str) -> tuple[int, list[str]]:
        command = [sys.executable, "-m", "pytest", "-v", "--journal=journal", *options]
        environment = os.environ | {"PYTHONPATH": str(ROOT), "SWARM_CI_LOGS": ""}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        return done.returncode, re.findall(r"::test_(\w+) PASSED", done.stdout)

    assert run("--soak")[0] == 9
    (tmp_path / "fixed").touch()
    assert run() == (0, ["bad", "bad_teardown"])
    assert run("--soak") == (0, ["interrupted"])
    assert run("--soak") == (0, [])


def test_files_without_a_record_do_not_all_fall_into_one_share() -> None:
    costs = {"a": 10, "b": 9} | dict.fromkeys(map(str, range(100)), 0)
    assert 45 < len(select_share(costs, 0, 2)) < 57
