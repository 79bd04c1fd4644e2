"""Deploys `shop.py` as a stack with routes, for the ingress test and the ingress benchmark."""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from pathlib import Path

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.https import Client
from tests.dataplane.lab import HERE, READY_S, Lab

SERVICE = "shop_web"
SERVER = f"exec chroot /host {sys.executable} {HERE / 'shop.py'} 8000 >>/ledger/posts"
"""The command of the containers, which run the host's Python."""


def get_ledger(nodes: Lab) -> Path:
    """Return the file to which all tasks append the bodies of the POST requests that they execute."""
    return nodes.cluster.directory / "ledger/posts"


def deploy_shop(nodes: Lab, routes: Sequence[object]) -> str:
    """Deploy two replicas with these `x-routes`, and return the command's output."""
    ledger = get_ledger(nodes).parent
    ledger.mkdir(exist_ok=True)
    web = {
        "image": TEST_IMAGE,
        "command": ["sh", "-c", SERVER],
        "volumes": ["/:/host:ro", f"{ledger}:/ledger"],
        "healthcheck": {"test": "wget -qO /dev/null http://127.0.0.1:8000", "interval": "1s", "timeout": "30s"},
        "deploy": {"replicas": 2, "update_config": {"monitor": "300ms"}},
        "x-routes": routes,
    }
    file = nodes.cluster.directory / "shop.yaml"
    file.write_text(json.dumps({"services": {"web": web}}))
    return nodes.run("stack", "deploy", "-c", str(file), "--resolve-image", "never", "shop")


def wait_for_certificate(client: Client, host: str, *, replacing: str = "") -> str:
    """Wait until all nodes serve `host` with the same valid certificate, other than the one with the serial number
    `replacing`. Return its serial number.
    """
    serials: set[str] = set()

    def is_served() -> bool:
        nonlocal serials
        serials = set(client.list_serials(host))
        return len(serials) == 1 and not serials & {"", replacing}

    wait_until(is_served, f"all nodes have a new certificate for {host}", READY_S)
    return serials.pop()
