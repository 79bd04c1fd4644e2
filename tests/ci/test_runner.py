"""The shell code that runs CI's steps never loses a failure."""

from __future__ import annotations

import os
import re
import subprocess

import pytest

from tests.ci.tiers import Group
from tests.lab.host import ROOT

pytestmark = pytest.mark.needs("bash")

SCRIPT = """
set -euo pipefail
source .ci/runner.sh
set_up() { :; }
tear_down() { echo "torn down"; false; }
step_good() { run echo "good output"; }
step_very_bad() { echo "bad output"; run false; echo unreachable; }
step_endless() { sleep 1000; }
step_late() { sleep 0.2; echo "late output"; }
step_fine() { :; }
step_interrupted() { kill -INT $$; sleep 0.2; false; }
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
    assert code == 2 and output.startswith("unknown step bad; choose from: endless fine good interrupted late")


def test_exclusive_step_waits_for_the_background() -> None:
    code, output = run_bash("-c", SCRIPT, "ci", "late&", "good!", keep_going="true")
    assert code == 0 and output.index("late output") < output.index("good output")


def test_interruption_ends_the_run_even_if_the_step_handles_it() -> None:
    command = 'exec env --default-signal=INT bash -c "$0" ci interrupted good'  # A background job ignores the signal.
    code, output = run_bash("-c", command, SCRIPT, keep_going="true")
    assert code == 130 and "torn down" in output and "good output" not in output


def test_full_run_has_each_group_once_with_new_seeds() -> None:
    outputs = [run_bash(".ci/full", "--dry-run", SWARM_CI_SEED="")[1] for _ in range(2)]
    assert sorted(re.findall(r"--group (\w+)", outputs[0])) == sorted(Group)
    assert not re.search(r"bin/pytest .*(--share|--quick| -m )", outputs[0])
    assert len({re.search(r"--seed \d+", output)[0] for output in outputs}) == 2
