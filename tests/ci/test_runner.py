"""The shell code that runs CI's steps never loses a failure."""

from __future__ import annotations

import os
import re
import subprocess

import pytest

from tests.ci.selection import ROOT

pytestmark = pytest.mark.needs("bash")

SCRIPT = """
set -euo pipefail
source .ci/runner.sh
set_up() { :; }
tear_down() { echo "torn down"; false; }
step_good() { run echo "good output"; }
step_very_bad() { echo "bad output"; run false; echo unreachable; }
step_endless() { sleep 1000; }
step_fine() { :; }
steps=('fine&' good)
run_steps "$@"
"""


def run_bash(*arguments: str, **variables: str) -> tuple[int, str]:
    result = subprocess.run(["bash", *arguments], cwd=ROOT, env=os.environ | variables, capture_output=True, text=True)
    return result.returncode, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("keep_going", "steps", "results"),
    [
        ("false", "", ["fine ok", "good ok"]),
        ("false", "very-bad good", ["very-bad FAILED"]),
        ("false", "very-bad&", ["very-bad FAILED"]),
        ("false", "endless& very-bad", ["very-bad FAILED"]),
        ("true", "very-bad good", ["good ok", "very-bad FAILED"]),
        ("true", "very-bad& good", ["good ok", "very-bad FAILED"]),
    ],
)
def test_failed_step_fails_the_run(keep_going: str, steps: str, results: list[str]) -> None:
    code, output = run_bash("-c", SCRIPT, "ci", *steps.split(), keep_going=keep_going)
    summary = re.findall(r"(\S+) +(ok|FAILED) +\d+ s wall +\d+ s CPU", output.partition("finished after")[2])
    assert sorted(map(" ".join, summary)) == results, output
    assert code == ("very-bad" in steps) == ("failed steps: very-bad\n" in output) == ("bad output" in output)
    assert "unreachable" not in output and output.count("torn down") == 1


def test_unknown_step_is_refused_before_any_step_runs() -> None:
    code, output = run_bash("-c", SCRIPT, "ci", "good", "bad")
    assert code == 2 and output.startswith("unknown step bad; choose from: endless fine good very-bad")


def list_stories(script: str, **variables: str) -> list[tuple[int, str]]:
    """Return the seed and options of each story that the script would run."""
    code, output = run_bash(script, "--dry-run", "stories", **variables)
    runs = re.findall(r"tests.sim (\d+) --seeds (\d+) (.*)", output)
    assert code == 0 and runs, output
    return [(int(first) + offset, options) for first, count, options in runs for offset in range(int(count))]


def test_five_turns_of_the_gate_run_the_stories_of_a_full_run() -> None:
    stories = [story for turn in range(7, 12) for story in list_stories(".ci/run", SWARM_CI_TURN=str(turn))]
    assert sorted(stories) == sorted(list_stories(".ci/full", SWARM_CI_SEED="1"))


def test_full_run_draws_new_seeds() -> None:
    assert list_stories(".ci/full", SWARM_CI_SEED="") != list_stories(".ci/full", SWARM_CI_SEED="")
