"""Tests that `swarm restore` warns if it leaves no node that serves the routes."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration


def test_restore_warns_only_if_no_remaining_node_matches(tmp_path: Path) -> None:
    with local_cluster() as cluster:
        for node, role in (("m1", "manager"), ("w1", "worker")):
            cluster.start(node, role)
            cluster.run("node", "update", node, "--label-add", f"edge={node}", node="m1")
        for name, constraint, is_warned in (
            ("former-manager", "node.labels.edge==m1", True),
            ("worker", "node.labels.edge==w1", False),
            ("role", "node.role==manager", False),
            ("hostname", "node.hostname==m1", False),
        ):
            file = str(tmp_path / name)
            cluster.run("cluster", "update", "--ingress-constraint", constraint, node="m1")
            cluster.run("backup", file, node="m1")
            restored = cluster.attempt("restore", file, "--state-dir", f"{file}.state", "--hostname", "m1")
            assert restored.returncode == 0, restored.stderr
            assert (constraint in restored.stderr) == is_warned, restored.stderr
