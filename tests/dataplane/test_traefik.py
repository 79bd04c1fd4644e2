"""Tests that no request fails during rolling updates behind Traefik.

Traefik polls the Docker API for task addresses every three seconds and connects to the tasks directly.
An external client sends 30 requests per second, at least 3,000 in total, each on a new connection, while four tasks on
three nodes are replaced repeatedly. On their stop signal, the tasks finish the requests in flight and exit at once.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import HEALTH, NODES, ON_HOST, READY_S, SERVE, Lab, lab
from tests.lab.cache import build_once
from tests.lab.host import run_long

pytestmark = [
    pytest.mark.soak,
    pytest.mark.alone,
    pytest.mark.timeout(1800),
    pytest.mark.needs("own-engine", "micromamba"),
]

PORT = 8400
RATE = 30
REQUESTS = 3000
TASKS = 4
SERVER = f'exec chroot /host {" ".join(SERVE)} "$HOSTNAME" 80 0.01'
LABELS = {
    "traefik.http.routers.shop.rule": "PathPrefix(`/`)",
    "traefik.http.services.shop.loadbalancer.server.port": "80",
    "traefik.swarm.network": "web",
}


@pytest.fixture
def traefik() -> Path:
    def install(directory: Path) -> None:
        run_long(
            "micromamba", "create", "-qy", "-p", f"{directory}/env", "-c", "conda-forge", "--no-deps", "traefik=3.7.1"
        )

    return build_once("traefik", install) / "env/bin/traefik"


@pytest.fixture
def cluster() -> Iterator[Lab]:
    with lab(build_busybox, "docker") as made:
        yield made


def test_rolling_updates_drop_no_request(traefik: Path, cluster: Lab) -> None:
    nodes = cluster
    usual = ("--image", TEST_IMAGE, "--no-resolve-image", "--network", "web", *ON_HOST, "--timeout", "10m")
    nodes.run("network", "create", "web")
    socket = nodes.cluster.directory / NODES[0] / "docker.sock"
    swarm = f"--providers.swarm.endpoint=unix://{socket} --providers.swarm.refreshSeconds=3"
    proxy = f"exec chroot /host {traefik} {swarm} --entrypoints.web.address=:80 --global.checknewversion=false"
    place = ("--publish", f"{PORT}:80", "--constraint", f"node.hostname=={NODES[0]}")
    nodes.run("svc", "create", "--name", "traefik", *place, *usual, "--", "sh", "-c", proxy)
    labels = [word for name, value in LABELS.items() for word in ("--label", f"{name}={value}")]
    quick = ("--replicas", str(TASKS), "--restart-delay", "0s", "--update-monitor", "1s", *HEALTH)
    nodes.run("svc", "create", "--name", "shop", *labels, *quick, *usual, "--", "sh", "-c", SERVER)
    at = nodes.on[NODES[0]].address
    wait_until(lambda: len(nodes.ask(at, PORT, 20, "--timeout", 5).by) == TASKS, "Traefik knows all tasks", READY_S)
    began, updates = time.monotonic(), 0
    asking = nodes.asking(at, PORT, "--rate", RATE, "--least", REQUESTS, "--timeout", 30)
    while time.monotonic() < began + REQUESTS / RATE:
        updates += 1
        nodes.run("svc", "update", "shop", "--env-add", f"VERSION={updates}", "--timeout", "10m")
    answers = asking.end()
    assert not answers.failed
    assert answers.count >= REQUESTS
