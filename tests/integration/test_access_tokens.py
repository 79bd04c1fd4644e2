"""Tests a CI runner that has only an access token and the managers' addresses."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration


def test_runner_needs_no_login_and_writes_no_state(tmp_path: Path) -> None:
    with local_cluster() as cluster:
        cluster.start("m", "manager")
        cluster.run("user", "add", "ci", "--stack", "shop", node="m")
        (token,) = cluster.run("user", "token", "ci", "--expires", "90d", node="m").splitlines()
        env = {name: value for name, value in os.environ.items() if not name.startswith(("SWARM_", "XDG_"))}
        env |= {"HOME": str(tmp_path), "SWARM_TOKEN": token, "SWARM_ADDRESS": f"127.0.0.1:1,{cluster.addresses['m']}"}

        def run_in_ci(*words: str) -> subprocess.CompletedProcess[str]:
            return subprocess.run(cluster.build_command(*words), env=env, capture_output=True, text=True, timeout=120)

        shown = run_in_ci("context", "show")
        assert shown.returncode == 0 and "change shop" in shown.stdout, shown.stderr
        assert not list(tmp_path.iterdir())
        (id,) = [word for word in shown.stdout.split() if word.startswith("token/")]
        cluster.run("user", "revoke", "ci", id, node="m")
        refused = run_in_ci("svc", "ls")
        assert refused.returncode == 1 and "access token is not valid" in refused.stderr
