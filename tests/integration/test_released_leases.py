"""Tests the lease of an at-most-one task while real daemons switch from and to the last release without lease terms."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest

from swarm.model.features import Feature
from swarm.model.objects import UNLIMITED_LEASE_S
from swarm.plan.nodes.leases import LEASE_DURATION_S, LEASE_RENEWAL_INTERVAL_S
from swarm.testing import daemons
from swarm.testing.daemons import is_process_alive, local_cluster, wait_until
from tests.integration.services import Services, assert_converged
from tests.integration.test_at_most_one import PROGRAM, read_start_pids
from tests.released.releases import RELEASES

RELEASE = next(release for release in RELEASES if release.protocol == Feature.LEASE_TERMS - 1)

pytestmark = [pytest.mark.integration, pytest.mark.alone, pytest.mark.needs("git", probe=RELEASE.probe_history)]


@contextmanager
def use_program(program: Path) -> Iterator[None]:
    """Run the cluster's commands with the `swarm` package in this directory."""

    def run_release(arguments, environment, stdin, timeout_s):
        command = ["env", f"PYTHONPATH={program}", "PYTHONSAFEPATH=1", sys.executable, "-m", "swarm", *arguments]
        return subprocess.run(command, env=environment, input=stdin, capture_output=True, text=True, timeout=timeout_s)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(daemons, "run_command", run_release)
        yield


@pytest.mark.soak
@pytest.mark.parametrize("older", ["m", "w"])
def test_lease_expires_until_both_nodes_are_upgraded_and_then_needs_a_fence(older: str, tmp_path: Path) -> None:
    program = RELEASE.extract_program(tmp_path)

    def start(name: str) -> None:
        with use_program(program) if name == older else nullcontext():
            cluster.start(name)

    def read_leases() -> list[float | None]:
        return [(view["task"]["lease"] or {}).get("duration_s") for view in swarm.tasks("db")]

    def outlasts_minimum_lease(pid: int) -> bool:
        time.sleep(LEASE_DURATION_S + 3)
        return is_process_alive(pid)

    with local_cluster() as cluster:
        start("m")
        start("w")
        swarm, command = Services(cluster), ("sh", "-c", PROGRAM, str(tmp_path))
        assert swarm.json("node", "inspect", older)[0]["node"]["description"]["version"] == RELEASE.protocol
        assert_converged(swarm.create("db", "--at-most-one", "--constraint", "node.hostname==w", command=command))

        # The two versions renew a minimum lease, and the worker enforces it.
        (first,) = read_start_pids(tmp_path)
        assert outlasts_minimum_lease(first) and read_leases() == [None]
        cluster.kill("w")
        assert not outlasts_minimum_lease(first)
        start("w")
        wait_until(lambda: len(read_start_pids(tmp_path)) == 2, "the task runs again")

        # The upgrade keeps the task, and ends the guard of its old lease.
        cluster.kill(older)
        cluster.start(older)
        wait_until(lambda: read_leases() == [UNLIMITED_LEASE_S], "the lease never expires", 30)
        time.sleep(2 * LEASE_RENEWAL_INTERVAL_S)
        cluster.kill("w")
        _, second = read_start_pids(tmp_path)
        assert outlasts_minimum_lease(second)

        # Each command that the lease holds up names a command that ends the wait.
        move = ("--constraint-rm", "node.hostname==w")
        results = [
            swarm.attempt("node", "rm", "--force", "w"),
            swarm.update("db", *move, "--force", "--plan"),
            swarm.update("db", *move, "--force", timeout="2s"),
        ]
        hints = [set(re.findall(r"`swarm (node fence[^`]*)`", it.stdout + it.stderr)) for it in results]
        assert hints == [{"node fence w"}] * len(results), results
        os.kill(second, signal.SIGKILL)
        swarm.run(*shlex.split(hints[0].pop()), "--yes")
        wait_until(lambda: len(read_start_pids(tmp_path)) == 3, "the successor runs")
        swarm.run("node", "rm", "--force", "w")
        assert not (tmp_path / "twice").exists()
        assert all("Traceback" not in cluster.log(name) for name in cluster.names)


@pytest.mark.soak
def test_downgraded_manager_stops_at_lease_terms_and_runs_again_after_an_upgrade(tmp_path: Path) -> None:
    program = RELEASE.extract_program(tmp_path)

    def read_leases() -> list[float | None]:
        return [(view["task"]["lease"] or {}).get("duration_s") for view in swarm.tasks("db")]

    def downgrade_and_upgrade(error: str) -> None:
        cluster.kill("m")
        with use_program(program), pytest.raises(RuntimeError, match=error):
            cluster.start("m")
        cluster.start("m")
        (pid,) = read_start_pids(tmp_path)
        assert is_process_alive(pid) and read_leases() == [UNLIMITED_LEASE_S]

    with local_cluster() as cluster:
        cluster.start("m")
        swarm = Services(cluster)
        assert_converged(swarm.create("db", "--at-most-one", command=("sh", "-c", PROGRAM, str(tmp_path))))
        wait_until(lambda: read_leases() == [UNLIMITED_LEASE_S], "the lease never expires", 30)
        time.sleep(2 * LEASE_RENEWAL_INTERVAL_S)
        downgrade_and_upgrade("of the log cannot be applied: unknown format .* upgrade this manager")

        swarm.run("cluster", "update", "--snapshot-interval", "1")
        wait_until(lambda: any(cluster.directory.glob("m/raft/snapshot-*")), "a snapshot is written", 30)
        downgrade_and_upgrade("the snapshot at index .* cannot be read: unknown format")
