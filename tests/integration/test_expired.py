"""Tests a cluster of real daemons whose hosts were powered off until after their certificates expired."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from attrs import define

from swarm.actors.identity.join import NodeSettings, bootstrap_cluster
from swarm.ca.certificates import parse_validity
from swarm.model.ids import Instant
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.free_ports import free_port
from swarm.ports.storage.state_dir import open_state_dir
from swarm.testing.daemons import local_cluster, wait_until

pytestmark = pytest.mark.integration
OFF_S = 200 * 86400.0


@define
class PastClock:
    """A clock that is set back to the day on which the cluster was created."""

    def now(self) -> Instant:
        return Instant(time.time() - OFF_S)

    def monotonic(self) -> float:
        return 0.0


def test_single_manager_with_expired_certificate_starts_and_accepts_joins() -> None:
    with local_cluster() as cluster:
        root, address = cluster.directory / "m", f"127.0.0.1:{free_port()}"
        state = open_state_dir(root)
        settings = NodeSettings(hostname="m", listen=address, executors=("process",))
        made = bootstrap_cluster(state, settings, clock=PastClock(), entropy=SystemEntropy())
        state.close()
        assert parse_validity(made.credentials.certificate_pem).not_after < time.time()
        cluster.addresses["m"] = address
        cluster.names.append("m")
        cluster.run("up", "--state-dir", str(root), "--detach")
        wait_until(lambda: _expiry(root) > time.time(), "the certificate is renewed")
        cluster.start("w")
        wait_until(
            lambda: [view["node"]["status"]["state"] for view in cluster.json("node", "ls", node="m")] == ["ready"] * 2,
            "both nodes are ready",
        )
        assert _expiry(root) > time.time() + 86400, "the leader recorded it: it lasts"


def _expiry(root: Path) -> float:
    return parse_validity((root / "pki" / "node.pem").read_bytes().partition(b"-----END PRIVATE KEY-----")[2]).not_after
