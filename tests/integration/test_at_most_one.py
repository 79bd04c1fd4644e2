"""Tests that an at-most-one task never runs twice when real daemons are frozen, killed, or lose their quorum."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster, wait_until
from tests.integration.services import Services

pytestmark = [pytest.mark.integration, pytest.mark.alone]

MANAGERS = ("m1", "m2", "m3")
PROGRAM = (
    'exec 9>>"$0/lock"; flock -n 9 || echo "$$" >>"$0/twice"; echo "$$" >>"$0/starts"; while :; do sleep 0.2 9>&-; done'
)
"""A shell script that records each of its starts, and whether another instance held the lock."""


@pytest.fixture(scope="module")
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Services]:
    with local_cluster() as cluster:
        for name in MANAGERS:
            cluster.start(name, "manager")
        yield Services(cluster, "m1")


def read_start_pids(place: Path) -> list[int]:
    """Return the PID of each run of the task."""
    return [int(line) for line in (place / "starts").read_text().split()] if (place / "starts").exists() else []


def inject_node_fault(swarm: Services, place: Path, kind: str) -> None:
    """Inject a fault that affects the task's node. Assert that one task runs afterward and that two never ran at once."""
    cluster: LocalCluster = swarm.cluster
    swarm.node = next(name for name in MANAGERS if name in cluster.names)
    (holder,) = swarm.places("db")
    others = [name for name in MANAGERS if name != holder]
    before = len(read_start_pids(place))
    swarm.node = others[0]
    if kind == "frozen":
        frozen = cluster.pid(holder)
        os.kill(frozen, signal.SIGSTOP)
        wait_until(lambda: len(read_start_pids(place)) > before, "the successor runs")
        os.kill(frozen, signal.SIGCONT)
    elif kind == "dead":
        cluster.kill(holder)
        wait_until(lambda: len(read_start_pids(place)) > before, "the successor runs")
        cluster.start(holder)
    else:
        pids = [cluster.pid(name) for name in others]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        (run,) = read_start_pids(place)[-1:]
        wait_until(lambda: not Path(f"/proc/{run}").exists(), "its own node ends it")
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
        wait_until(lambda: len(read_start_pids(place)) > before, "it runs again")
    wait_until(lambda: set(swarm.node_states().values()) == {"ready"}, "all nodes are back")
    wait_until(lambda: len(swarm.tasks("db")) == 1, "one task runs")
    assert not (place / "twice").exists()


def test_task_never_runs_twice_under_node_faults(swarm: Services, tmp_path: Path) -> None:
    swarm.run("svc", "create", "--name", "db", "--at-most-one", "--", "sh", "-c", PROGRAM, str(tmp_path))
    for kind in ("frozen", "dead", "without a majority"):
        inject_node_fault(swarm, tmp_path, kind)
