"""Deploys `examples/floating-address` with the commands of its README, and takes away the server that has the address.

A stand-in for the provider's command asks the lab's gateway, which routes the address to the named server at once.
"""

from __future__ import annotations

import re
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from swarm.model.objects import UNLIMITED_LEASE_S
from swarm.testing.daemons import wait_until
from tests.lab.cluster import Cluster, open_cluster
from tests.lab.host import ROOT, run_long
from tests.lab.images import Image, build_image, unpack_packages
from tests.lab.machines import START_S, Lab, Node
from tests.lab.traffic import FAILURES, Browser

EXAMPLE = ROOT / "examples/floating-address"
ADDRESS, HOST, API_PORT = "198.51.100.10", "shop.example.com", 8000
REPEAT_S = 15
"""The interval of `assign.sh`."""
_HCLOUD = f"""#!/bin/sh
exec wget -q -T 5 -O - "http://10.0.0.254:{API_PORT}/$HCLOUD_TOKEN/$1/$2/$3/$4"
"""
_PARTITION = """table inet partition {{
    chain incoming {{ type filter hook prerouting priority -400; ip saddr {{ {peers} }} drop; }}
}}
"""


def build_provider_image() -> Image:
    def fill(root: Path) -> None:
        unpack_packages(root, "busybox", shell="")
        run_long("chroot", str(root), "/usr/bin/busybox", "--install", "-s", "/usr/bin")
        (root / "usr/local/bin/hcloud").write_text(_HCLOUD)
        (root / "usr/local/bin/hcloud").chmod(0o755)

    return build_image("hetznercloud/cli:latest", fill, _HCLOUD, Entrypoint=["hcloud"])


@contextmanager
def run_provider(lab: Lab) -> Iterator[list[str]]:
    """Serve the provider's API, and yield the names of the servers that the address is assigned to, in order."""
    assignments: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if found := re.fullmatch(r"/YOUR-API-TOKEN/floating-ip/assign/shop/(m\d)", self.path):
                lab.network.hub.configure(f"route replace {ADDRESS} via {lab[found[1]].address}")
                assignments.append(found[1])
            self.send_response(200 if found else 404)
            self.end_headers()

    with lab.network.hub.entered():
        server = HTTPServer((lab.network.gateway, API_PORT), Handler)
    with server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield assignments
        finally:
            server.shutdown()


def add_address(node: Node) -> None:
    node.space.configure(f"addr add {ADDRESS}/32 dev eth0")


def is_served(lab: Lab) -> bool:
    with lab.network.hub.entered(), closing(Browser(HOST, ADDRESS, None, 80)) as browser:
        browser.timeout = 1
        try:
            browser.fetch("/passwd")
        except FAILURES:
            return False
    return True


def deploy(cluster: Cluster, image: Image) -> None:
    """Deploy a site that runs on every server, and the example."""
    site = ("--name=web", "--mode=global", f"--image={image.reference}", "--init", "--entrypoint=httpd")
    cluster.run("svc", "create", *site, f"--route={HOST}:8000,tls=off", "--", "-f", "-p", "8000", "-h", "/etc")
    shutil.copytree(EXAMPLE, cluster.lab.shared / "example")
    (commands,) = re.findall(r"^```sh\n(.*?)^```", (EXAMPLE / "README.md").read_text(), re.MULTILINE | re.DOTALL)
    cluster.managers[0].run(f"set -e; cd /mnt/shared/example; {commands}")


def move_task(cluster: Cluster, target: Node) -> None:
    others = [node.name for node in cluster.nodes if node != target]
    cluster.run("node", "pause", *others)
    cluster.run("svc", "update", "address_holder", "--force")
    cluster.run("node", "activate", *others)

    def has_expiring_lease() -> bool:
        """While no other node could take the task, its lease was unlimited."""
        (view,) = cluster.read_json("svc", "ps", "address_holder", "--filter", "desired-state=running")
        return view["task"]["lease"]["outstanding_s"] < UNLIMITED_LEASE_S

    wait_until(has_expiring_lease, "the lease expires again", START_S)


@pytest.mark.lab
@pytest.mark.soak
@pytest.mark.alone
def test_address_leaves_a_lost_server_and_does_not_return() -> None:
    image = build_provider_image()
    with open_cluster("floating-address", 3, images=[image]) as cluster, run_provider(cluster.lab) as assignments:
        lab = cluster.lab
        for node in cluster.nodes:
            add_address(node)
        deploy(cluster, image)
        wait_until(lambda: is_served(lab), "the site is served at the address", START_S)

        for is_leader in (False, True):
            role = "Leader" if is_leader else "Reachable"
            holder = lab[re.findall(rf"(m\d) +Ready +{role}", cluster.run("node", "ls"))[0]]
            move_task(cluster, holder)
            wait_until(lambda name=holder.name: assignments[-1] == name, "the address follows the task", START_S)
            lab.power_off(holder)
            lost_at = time.monotonic()
            assert not is_served(lab)
            wait_until(lambda: is_served(lab), "the site is back", START_S)
            print(f"power-off of a {'leader' if is_leader else 'follower'}: {time.monotonic() - lost_at:.0f} s")
            lab.power_on(holder)
            add_address(holder)
            holder.wait_for_engine()
            holder.run("swarm up --detach")
            wait_until(lambda: cluster.run("node", "ls").count(" Ready") == 3, "the server is back", START_S)

        # This holder still reaches the provider, so only its lease keeps it from taking the address back.
        holder = lab[assignments[-1]]
        peers = ", ".join(node.address for node in cluster.nodes if node != holder)
        holder.run("nft -f -", stdin=_PARTITION.format(peers=peers).encode())
        wait_until(lambda: assignments[-1] != holder.name, "another server has the address", START_S)
        count = len(assignments)
        wait_until(lambda: len(assignments) >= count + 2, "the assignment is repeated", 4 * REPEAT_S)
        assert holder.name not in assignments[count:]
        assert is_served(lab)
