"""Tests for `swarm doctor` with real daemons and this host's real disk and kernel."""

from __future__ import annotations

import json
import os
import subprocess
from functools import partial
from pathlib import Path

import pytest

from swarm.testing.daemons import local_cluster, wait_until

pytestmark = pytest.mark.integration

OF_THIS_MACHINE = {"disk-room", "disk-files", "disk-speed", "kernel-table", "kernel-setting", "program", "clock"}
"""The checks that may legitimately fail on a busy or small host."""


def test_exit_code_reflects_findings_and_each_finding_has_a_remedy() -> None:
    with local_cluster() as cluster:
        cluster.start("m1", "manager")
        cluster.start("w1")
        done = cluster.attempt("doctor", "--format", "json", node="m1")
        result = json.loads(done.stdout)
        assert {finding["check"] for finding in result["findings"]} <= OF_THIS_MACHINE
        assert (result["nodes"], done.returncode) == (
            2,
            any(not finding["is_suggestion"] for finding in result["findings"]),
        )

        cluster.start("m2", "manager")
        done = cluster.attempt("doctor", node="m2")
        assert (
            "suggestion for the cluster: with 2 managers, the cluster tolerates no more failures than with 1"
            in done.stdout
        )
        assert "\n     swarm node promote w1\n" in done.stdout
        assert "3 nodes examined" in done.stderr

        assert cluster.attempt("doctor", "--node", "nobody", node="m1").returncode == 1
        refused = cluster.attempt("doctor", node="w1")
        assert refused.returncode == 4 and "worker" in refused.stderr

        cluster.kill("m2")
        wait_until(lambda: not cluster.json("status", node="m1")["leader"], "m1 no longer leads")
        done = cluster.attempt("doctor", node="m1")
        assert done.returncode == 1
        assert done.stdout.startswith("the cluster: there is no leader until 2 of 2 managers are reachable")
        assert "manager m2: unreachable" in done.stdout


def test_lost_quorum_is_diagnosed_through_a_login(tmp_path: Path) -> None:
    with local_cluster() as cluster:
        cluster.start("m1", "manager")
        token, _, *login = cluster.run("user", "add", "vera", "--role", "viewer", node="m1").splitlines()[-1].split()
        env = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        env |= {"HOME": str(tmp_path), "XDG_CONFIG_HOME": "", "XDG_STATE_HOME": str(tmp_path)}
        run = partial(subprocess.run, capture_output=True, text=True, timeout=120)
        run(cluster.build_command(*login), env=env | {"SWARM_TOKEN": token.partition("=")[2]}, check=True)
        cluster.start("m2", "manager")
        wait_until(lambda: "with 2 managers" in cluster.attempt("doctor", node="m2").stdout, "m2 is a manager")
        wait_until(lambda: not any(it["learner"] for it in cluster.json("status", node="m1")["members"]), "m2 votes")
        cluster.kill("m2")
        wait_until(lambda: not cluster.json("status", node="m1")["leader"], "m1 no longer leads")
        done = run(cluster.build_command("doctor"), env=env)
        assert done.returncode == 1 and "manager m2: unreachable" in done.stdout, done.stderr
        assert "ssh -t -l root m1 'swarm stop && swarm up --force-new-cluster --detach'" in done.stdout
