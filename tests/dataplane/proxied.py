"""Checks whether any request fails during a rolling update behind Traefik.

    python -m tests.dataplane.proxied TRAEFIK [REFRESH_S] [SERVICE_OPTION...]      # as root; a few minutes

TRAEFIK is the path of the executable; `micromamba create -p DIR -c conda-forge traefik` installs one in DIR/bin.
Traefik polls the Docker API for task addresses every REFRESH_S seconds (default 3) and connects to the tasks directly.
An external client sends 30 requests per second, at least 3,000 in total, each on a new connection, while four tasks on
three nodes are replaced repeatedly. On their stop signal, the tasks finish the requests in flight and exit at once.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import HEALTH, NODES, ON_HOST, READY_S, SERVE, Lab, RequestResults, lab
from tests.lab.engines import why_not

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


def update_under_load(nodes: Lab, traefik: str, refresh_s: str, options: Sequence[str]) -> tuple[RequestResults, int]:
    """Update the service repeatedly under load. Return the request results and the number of updates."""
    usual = ("--image", TEST_IMAGE, "--no-resolve-image", "--network", "web", *ON_HOST, "--timeout", "10m")
    nodes.run("network", "create", "web")
    socket = nodes.cluster.directory / NODES[0] / "docker.sock"
    swarm = f"--providers.swarm.endpoint=unix://{socket} --providers.swarm.refreshSeconds={refresh_s}"
    proxy = f"exec chroot /host {traefik} {swarm} --entrypoints.web.address=:80 --global.checknewversion=false"
    place = ("--publish", f"{PORT}:80", "--constraint", f"node.hostname=={NODES[0]}")
    nodes.run("svc", "create", "--name", "traefik", *place, *usual, "--", "sh", "-c", proxy)
    labels = [word for name, value in LABELS.items() for word in ("--label", f"{name}={value}")]
    quick = ("--replicas", str(TASKS), "--restart-delay", "0s", "--update-monitor", "1s", *HEALTH)
    nodes.run("svc", "create", "--name", "shop", *labels, *quick, *usual, *options, "--", "sh", "-c", SERVER)
    at = nodes.on[NODES[0]].address
    wait_until(lambda: len(nodes.ask(at, PORT, 20, "--timeout", 5).by) == TASKS, "Traefik knows all tasks", READY_S)
    began, updates = time.monotonic(), 0
    asking = nodes.asking(at, PORT, "--rate", RATE, "--least", REQUESTS, "--timeout", 30)
    while time.monotonic() < began + REQUESTS / RATE:
        updates += 1
        nodes.run("svc", "update", "shop", "--env-add", f"VERSION={updates}", "--timeout", "10m")
    return asking.end(), updates


def main(traefik: str, refresh_s: str = "3", *options: str) -> int:
    """Run the test, print the results, and return the exit code."""
    with lab(build_busybox, "docker") as nodes:
        answers, updates = update_under_load(nodes, traefik, refresh_s, options)
    failed = sum(answers.failed.values())
    print(f"{answers.count + failed:,} requests during {updates} updates of {TASKS} tasks: {failed} failed")
    print(*answers.failed.items(), sep="\n")
    return 1 if failed else 0


if __name__ == "__main__":
    if why := why_not():
        sys.exit(f"the nodes cannot be made here: {why}")
    if not sys.argv[1:]:
        sys.exit(__doc__)
    sys.exit(main(*sys.argv[1:]))
