"""Tests that failed releases and a rollback of a stack drop no request to its published port."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.lab import NODES, READY_S, SERVE, Lab

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

PORT = 8410
RATE = 30
"""The number of requests per second, spread evenly over the nodes."""


def deploy(nodes: Lab, directory: Path, version: str, *, migration: str = "true", crashes: bool = False) -> None:
    """Deploy a migration job and two web tasks that respond with `version`. Raise `RuntimeError` if the release fails."""
    health = {"test": "wget -qO /dev/null http://127.0.0.1", "interval": "500ms", "timeout": "30s", "retries": 100}
    web = {
        "image": TEST_IMAGE,
        "command": ["false"] if crashes else ["chroot", "/host", *SERVE, version, "80"],
        "volumes": ["/:/host:ro"],
        "ports": [f"{PORT}:80"],
        "healthcheck": health,
        "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        "deploy": {"replicas": 2, "update_config": {"monitor": "300ms"}, "rollback_config": {"monitor": "300ms"}},
    }
    migrate = {
        "image": TEST_IMAGE,
        "command": [migration, version],
        "deploy": {"mode": "replicated-job", "restart_policy": {"condition": "none"}},
    }
    file = directory / "compose.yaml"
    file.write_text(json.dumps({"services": {"web": web, "migrate": migrate}}))
    options = ("--resolve-image", "never", "--on-failure", "rollback", "--timeout", "5m")
    nodes.run("stack", "deploy", "shop", "--file", str(file), *options)


def test_failed_migration_crashing_version_and_rollback_drop_no_request(engines: Lab, tmp_path: Path) -> None:
    nodes, addresses = engines, [engines.on[name].address for name in NODES]

    def list_served_versions() -> set[str]:
        return set(nodes.ask(addresses[0], PORT, 20).by)

    deploy(nodes, tmp_path, "v1")
    for name in NODES:
        nodes.wait_for(name, PORT)
    clients = [nodes.asking(address, PORT, "--rate", RATE / len(NODES), "--timeout", 30) for address in addresses]

    first_tasks = nodes.run("svc", "ps", "shop_web", "--running", "--quiet")
    with pytest.raises(RuntimeError, match="shop_migrate"):
        deploy(nodes, tmp_path, "unmigrated", migration="false")
    assert nodes.run("svc", "ps", "shop_web", "--running", "--quiet") == first_tasks

    with pytest.raises(RuntimeError, match="shop_web"):
        deploy(nodes, tmp_path, "crashing", crashes=True)
    assert list_served_versions() == {"v1"}

    deploy(nodes, tmp_path, "v2")
    assert list_served_versions() == {"v2"}
    runs = nodes.json("svc", "runs", "shop_migrate")
    nodes.run("stack", "rollback", "shop", "--timeout", "5m")
    wait_until(lambda: list_served_versions() == {"v1"}, "the first version serves again", READY_S)
    assert nodes.json("svc", "runs", "shop_migrate") == runs, "a rollback reruns no job"

    for results in [client.end() for client in clients]:
        assert not results.failed
        assert set(results.by) == {"v1", "v2"}
    nodes.run("stack", "rm", "shop")
