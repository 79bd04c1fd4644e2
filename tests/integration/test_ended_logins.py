"""Tests that a user can log in again after a revocation, a root rotation or a restore, without removing their context."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration


def test_login_replaces_an_invalidated_login_for_the_same_cluster(tmp_path: Path) -> None:
    env = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
    env |= {"HOME": str(tmp_path), "XDG_CONFIG_HOME": "", "XDG_STATE_HOME": str(tmp_path)}
    with local_cluster() as cluster, local_cluster() as other:

        def run_as_anna(*words: str, token: str = "") -> subprocess.CompletedProcess[str]:
            variables = {**env, "SWARM_TOKEN": token} if token else env
            return subprocess.run(
                cluster.build_command(*words), env=variables, capture_output=True, text=True, timeout=120
            )

        def log_in(invitation: str, *options: str) -> subprocess.CompletedProcess[str]:
            token, _, *words = invitation.splitlines()[-1].split()  # SWARM_TOKEN=... swarm login HOST:PORT
            return run_as_anna(*words, *options, token=token.partition("=")[2])

        cluster.start("m", "manager")
        used = cluster.run("user", "add", "anna", "--stack", "shop", node="m")
        assert log_in(used).returncode == 0
        again = log_in(used)
        assert again.returncode == 1 and again.stderr.startswith("error: ")
        other.start("x", "manager")
        foreign = other.run("user", "add", "anna", "--stack", "shop", node="x")
        refused = log_in(foreign)
        assert refused.returncode == 2 and "for another cluster" in refused.stderr
        assert run_as_anna("svc", "ls").returncode == 0, "the failed logins have left the context alone"
        assert log_in(foreign, "--name", "other").returncode == 0, "the refusal has not used up the token"

        (directory,) = tmp_path.glob("**/other")
        for file in directory.iterdir():
            file.write_text("")
        listed = run_as_anna("context", "ls")
        assert listed.returncode == 0 and "anna" in listed.stdout and "swarm context rm other" in listed.stderr

        replaced = log_in(cluster.run("user", "invite", "anna", "--revoke", node="m"))
        assert replaced.returncode == 0 and "replaces the login of anna" in replaced.stderr

        rotated = cluster.attempt("ca", "rotate", "--timeout", "120s", node="m")
        assert rotated.returncode == 0 and "expire when the old root CA is retired: anna" in rotated.stderr
        ended = run_as_anna("svc", "ls")
        assert ended.returncode != 0 and "root certificate was replaced" in ended.stderr and "join" not in ended.stderr
        invitation = cluster.run("user", "invite", "anna", "--revoke", node="m")
        assert log_in(invitation).returncode == 0

        cluster.run("backup", str(tmp_path / "backup"), node="m")
        cluster.run("user", "rm", "anna", node="m")
        cluster.run("stop", node="m")
        state = ("--state-dir", str(cluster.directory / "new"))
        options = ("--listen", invitation.split()[-1], "--executor", "process")
        restored = cluster.attempt("restore", str(tmp_path / "backup"), *state, *options)
        assert restored.returncode == 0 and "  anna: deployer of shop\n" in restored.stderr, restored.stderr
        cluster.run("up", *state, "--detach")
        assert "no longer valid" in run_as_anna("svc", "ls").stderr
        assert log_in(cluster.run("user", "invite", "anna", node="new")).returncode == 0
        assert run_as_anna("svc", "ls").returncode == 0
