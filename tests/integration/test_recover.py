"""Tests `swarm recover` with real daemons, the host's restic and a directory as the target."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarm.ports.network.free_ports import free_port
from swarm.testing.daemons import local_cluster, wait_until
from tests.ports.backups.repositories import PASSWORD, create_repository

pytestmark = [pytest.mark.integration, pytest.mark.needs("restic")]


def test_cluster_is_recovered_from_a_moved_target_and_the_command_resumes(tmp_path: Path) -> None:
    target, moved, secret = tmp_path / "target", tmp_path / "moved", {"SWARM_BACKUP_PASSWORD": PASSWORD}
    create_repository(target)
    with local_cluster() as cluster:
        cluster.start("m1")
        cluster.run("svc", "create", "--name", "keep", "--", "sleep", "600", node="m1")
        cluster.run("node", "update", "m1", "--label-add", "edge=true", node="m1")
        cluster.run("cluster", "update", "--ingress-constraint", "node.labels.edge==true", node="m1")
        cluster.run("backup-target", "add", "offsite", str(target), node="m1", env=secret)
        cluster.run("backup-target", "backup", "offsite", node="m1")
        cluster.run("leave", "--force", node="m1")
        target.rename(moved)

        state = cluster.directory / "new"
        options = ["--state-dir", str(state), "--listen", f"127.0.0.1:{free_port()}", "--hostname", "new"]
        options += ["--executor", "process", "--read-only", "--label", "edge=true"]
        begun = cluster.attempt("recover", str(moved), *options, "--detach", env=secret)
        assert begun.returncode == 0 and "treated as lost, and are refused if they return: m1" in begun.stderr
        assert "node.labels.edge" not in begun.stderr, "the new node has the label"
        assert PASSWORD.encode() not in Path(f"/proc/{cluster.pid('new')}/environ").read_bytes()
        cluster.kill("new")
        resumed = cluster.attempt("recover", str(moved), *options, "--format", "json")
        assert resumed.returncode == 0, resumed.stderr + cluster.log("new")
        assert json.loads(resumed.stdout) == [], resumed.stdout
        wait_until(lambda: "1/1" in cluster.run("svc", "ls", node="new"), "the service runs")
        (view,) = json.loads(cluster.run("node", "ls", "--format", "json", node="new"))
        assert view["node"]["spec"]["labels"] == {"edge": "true"}
        assert str(moved) in cluster.run("backup-target", "ls", node="new")
        assert "already belongs to a node" in cluster.attempt("recover", str(moved), *options).stderr

        cluster.run("leave", "--force", node="new")
        unlabeled = cluster.attempt("recover", str(moved), *options[:-2], "--cluster-only", env=secret)
        assert unlabeled.returncode == 0, unlabeled.stderr
        assert "node.labels.edge" in unlabeled.stderr and "--label-add" in unlabeled.stderr
