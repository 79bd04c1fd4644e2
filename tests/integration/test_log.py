"""Tests that `swarm log` reads a manager's decisions from disk, whether or not the manager is running."""

from __future__ import annotations

import json

import pytest

from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration


def test_log_is_readable_for_running_and_stopped_manager() -> None:
    with local_cluster() as cluster:
        cluster.start("m")
        cluster.run("svc", "create", "--name", "web", "--", "sleep", "600", node="m")
        directory = str(cluster.directory / "m")
        running = cluster.run("log", "--state-dir", directory, "--grep", "web", "--last", "0")
        assert "service web create" in running and "task web.1 assigned to m: the only suitable node" in running
        cluster.run("stop", node="m")
        stopped = cluster.run("log", "--state-dir", directory, "--grep", "web", "--format", "json")
        changes = [change for line in stopped.splitlines() for change in json.loads(line)["changes"]]
        assert "task web.1 is running" in changes
        refused = cluster.attempt("log", "--state-dir", str(cluster.directory))
        assert refused.returncode == 1 and "does not contain a Raft log" in refused.stderr
        cluster.start("m")  # reading the log changed nothing
