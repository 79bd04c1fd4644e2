"""CI retries a failed setup, and nothing else."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.test_needs import run_python

EXAMPLES = """
import time, pytest
from swarm.testing.daemons import local_cluster

failed = set()

def fail_once(key, error=TimeoutError):
    if key not in failed:
        failed.add(key)
        raise error(key)

@pytest.fixture(scope="session")
def shared():
    with local_cluster() as cluster:
        (cluster.directory / "m").mkdir()
        (cluster.directory / "m/swarm.log").write_text("daemon log".upper())
        print("fixture output".upper())
        fail_once("shared")
        yield

@pytest.fixture
def asserting(): fail_once("asserting", AssertionError)

@pytest.fixture
def closing():
    yield
    fail_once("closing")

@pytest.fixture
def broken(): raise OSError

@pytest.fixture
def late(): fail_once("late")

def test_body(): fail_once("body")
def test_assertion(asserting): pass
def test_teardown(closing): pass
def test_setup(tmp_path, shared): pass
def test_same_fixture(shared): time.sleep(0.6)
def test_broken(broken): pass
def test_over_the_limit(late): pass
"""


@pytest.mark.parametrize("workers", ["0", "1"])
def test_only_setup_is_retried_and_its_logs_are_kept(tmp_path: Path, workers: str) -> None:
    (tmp_path / "test_flaky.py").write_text(EXAMPLES)
    (tmp_path / "failed-setup-1.log").write_text("from an earlier step")
    result = run_python(tmp_path, "-m", "pytest", "-n", workers, "test_flaky.py", SWARM_CI_LOGS=str(tmp_path))
    failed = set(re.findall(r"^(?:FAILED|ERROR) test_flaky.py::test_(\w+)", result.stdout, re.MULTILINE))
    assert failed == {"body", "assertion", "teardown", "broken", "over_the_limit"}, result.stdout + result.stderr
    kept = (tmp_path / "failed-setup-2.log").read_text()
    assert all(text in kept for text in ("::test_setup", "TimeoutError: shared", "DAEMON LOG", "FIXTURE OUTPUT"))
    assert kept in result.stdout
    assert re.search(r"s wall +[\d.]+ s CPU  test_flaky.py", result.stdout)
