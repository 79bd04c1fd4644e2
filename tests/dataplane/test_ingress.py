"""Tests HTTPS routes from outside, with real daemons, engines, HAProxy and an ACME server.

The tests share one lab, so each test must leave the stack running.
"""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial

import pytest

from swarm.testing.daemons import wait_until
from tests.conftest import build_busybox
from tests.dataplane.lab import CLIENT, HERE, NODES, READY_S, Lab, lab
from tests.dataplane.pebble import Pebble, run_pebble
from tests.dataplane.shop_stack import SERVICE, deploy_shop, wait_for_certificate

HOST, ALIAS = "shop.example.com", "www.shop.example.com"

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(900),
    # The daemons also work without wg. Declaring it keeps `make soak` from repeating this slow setup.
    pytest.mark.needs("own-engine", "wg", "haproxy", "pebble"),
]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Lab]:
    with lab(build_busybox, "docker") as made:
        yield made


@pytest.fixture(scope="module")
def ca(cluster: Lab) -> Iterator[Pebble]:
    """Start the ACME server and deploy the stack."""
    with run_pebble(cluster) as pebble:
        deploy_shop(cluster, [f"{HOST}:8000", {"host": ALIAS, "redirect": HOST}])
        wait_for_certificate(pebble.client, HOST)
        yield pebble


def test_every_node_serves_the_route_and_its_redirects(cluster: Lab, ca: Pebble) -> None:
    for machine in cluster.on.values():
        headers = json.loads(ca.client.get(machine.address, HOST, "/headers").body)
        assert (headers["host"], headers["x-forwarded-for"], headers["x-forwarded-proto"]) == (HOST, CLIENT, "https")
        plain = ca.client.get(machine.address, HOST, "/cart?item=1", port=80, has_tls=False)
        assert (plain.status, plain.headers["location"]) == (308, f"https://{HOST}/cart?item=1")
        assert ca.client.get(machine.address, "other.example.com", port=80, has_tls=False).status == 404


@pytest.mark.needs("browser", "certutil")
def test_browser_verifies_the_certificate_and_opens_a_websocket(ca: Pebble) -> None:
    command = [*ca.inside, sys.executable, "-m", "tests.dataplane.visit", f"http://{ALIAS}/", str(ca.root)]
    done = subprocess.run(command, cwd=HERE.parents[1], capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"title": "echo: hello", "url": f"https://{HOST}/", "protocol": "h2"}


def test_requests_appear_in_the_access_log_and_the_metrics(cluster: Lab, ca: Pebble) -> None:
    def list_logging_nodes() -> set[str]:
        ca.client.list_serials(HOST, "/logged?token=secret")
        lines = [line.split() for line in cluster.run("route", "logs", HOST).splitlines()]
        return {words[0] for words in lines if words[3:8] == [CLIENT, HOST, "GET", "/logged", "200"]}

    cluster.run("cluster", "update", "--access-log")
    wait_until(lambda: list_logging_nodes() == set(NODES), "every node logs the request, without its query", READY_S)
    for name in NODES:
        with socket.socket(socket.AF_UNIX) as stream:
            stream.connect(str(cluster.cluster.directory / name / "docker.sock"))
            stream.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            metrics = b"".join(iter(partial(stream.recv, 65536), b"")).decode()
        assert f'swarm_route_requests_total{{host="{HOST}",path="/",service="{SERVICE}"}} ' in metrics


def test_hidden_port_is_closed_to_outside_clients(cluster: Lab, ca: Pebble) -> None:
    routes = cluster.json("svc", "inspect", SERVICE)[0]["service"]["spec"]["routes"]
    (port,) = {route["hidden_port"] for route in routes} - {0}
    for name, machine in cluster.on.items():
        assert "200 OK" in _send_plain_request(cluster, name, port)
        with pytest.raises(OSError, match=r"refused|timed out"):
            ca.client.connect(machine.address, port, timeout_s=1).close()


def _send_plain_request(cluster: Lab, node: str, port: int) -> str:
    """Request the page from a port on a node's loopback address, and return the response's headers."""
    return cluster.on[node].run("sh", "-c", f"busybox wget -SqO /dev/null http://127.0.0.1:{port}/ 2>&1")


def test_renewed_certificate_reaches_every_node(cluster: Lab, ca: Pebble) -> None:
    before = wait_for_certificate(ca.client, HOST)
    cluster.run("cert", "renew", HOST)
    wait_for_certificate(ca.client, HOST, replacing=before)


def test_proxies_serve_while_all_daemons_are_stopped(cluster: Lab, ca: Pebble) -> None:
    serial = wait_for_certificate(ca.client, HOST)
    for name in NODES:
        cluster.cluster.kill(name)
    try:
        assert ca.client.list_serials(HOST) == [serial] * len(NODES)
    finally:
        cluster.restart_all()
    # The old proxies still hold the ports, so a new route works only if the restarted daemons have adopted them.
    cluster.run("svc", "update", SERVICE, "--route-add", "new.example.com:8000")
    wait_for_certificate(ca.client, "new.example.com")
    assert ca.client.list_serials(HOST) == [serial] * len(NODES)
