"""Tests that a test run removes the leftovers of a killed run, but nothing that belongs to a live run."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from swarm.testing.daemons import is_process_alive, wait_until
from tests.lab.dead_runs import record, remove_dead_runs

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

RUN = """
import subprocess, time
from tests.lab.engines import create_lan
with create_lan(1) as (hub, machines):
    task = subprocess.Popen([*machines[0].inside, "sleep", "1000"])
    print(hub.directory.parent, machines[0].inside[-1].rpartition("/")[2], task.pid, flush=True)
    time.sleep(1000)
"""


def test_leftovers_of_killed_run_are_removed() -> None:
    with subprocess.Popen([sys.executable, "-c", RUN], stdout=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        directory, space, task = run.stdout.readline().split()
        remove_dead_runs()
        assert is_process_alive(int(task)) and Path(directory).exists(), "it still runs"
        run.kill()
    remove_dead_runs()
    wait_until(lambda: not is_process_alive(int(task)), "its process has ended")
    assert not Path(directory).exists()
    assert space not in subprocess.run(["ip", "netns", "list"], capture_output=True, text=True).stdout.split()


@pytest.mark.needs("pid-namespace")
def test_live_run_is_kept_by_a_benchmark_that_cannot_see_its_process(tmp_path: Path) -> None:
    directory = tmp_path / "swarm-live"
    directory.mkdir()
    record(directory, [])
    code = f"from tests.lab.dead_runs import Path, remove_dead_runs; remove_dead_runs(Path('{tmp_path}'))"
    subprocess.run(["unshare", "--pid", "--fork", "--mount-proc", sys.executable, "-c", code], check=True)
    assert directory.exists()
