"""Tests clusters on the networks of cloud providers: small MTUs, only IPv6, and addresses that change."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from swarm.ports.system.netns_probe import open_socket_in_namespace
from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import QUICK, READY_S, Lab, lab
from tests.lab.engines import PREFIX_IPV6, Machine

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine", "wg")]

SERVER = ("httpd", "-f", "-p", "8000", "-h", "/bin")


@contextmanager
def start_engines() -> Iterator[Lab]:
    """Yield the hosts a and b, each with an engine and without a node."""

    def start(machine: Machine) -> None:
        machine.start()
        build_busybox(machine.engine.api)

    with lab(names=(), spares=("a", "b")) as made:
        with ThreadPoolExecutor() as threads:
            list(threads.map(start, made.on.values()))
        yield made


def start_node(nodes: Lab, name: str, *arguments: str) -> None:
    """Run `swarm ARGUMENTS` with default settings on a host. A node other than a gets a worker token."""
    environment = {} if name == "a" else {"SWARM_TOKEN": nodes.run("token", "worker", "-q").strip()}
    if name not in nodes.cluster.names:
        nodes.cluster.names.append(name)
    options = ("--state-dir", str(nodes.cluster.directory / name), "--hostname", name, "--detach")
    nodes.run_on_host(name, *arguments, *options, environment=environment)


def create_service(nodes: Lab, name: str, *options: str) -> None:
    """Create a service on the network `backend`, with one task on the node of the same name."""
    place = ("--constraint", f"node.hostname=={name}", "--network", "backend", "--stop-grace-period", "0s")
    image = ("--image", TEST_IMAGE, "--no-resolve-image")
    nodes.run("svc", "create", "--name", name, *place, *image, *options, *QUICK, "--", *SERVER)


def inspect_container(nodes: Lab, name: str) -> tuple[int, str]:
    """Return the process ID and the address of the container on a node."""
    (found,) = json.loads(nodes.on[name].docker("inspect", nodes.on[name].docker("ps", "--quiet").strip()))
    return found["State"]["Pid"], found["NetworkSettings"]["Networks"]["swarm-1"]["IPAddress"]


def list_mtus(nodes: Lab, *names: str) -> set[int]:
    """Return the MTUs of the bridge's ports and of the containers on these nodes."""
    links = []
    for name in names:
        links += json.loads(nodes.on[name].run("ip", "-json", "link", "show", "master", "swarm-1"))
        links += json.loads(nodes.on[name].run(*nodes.container(name, name), "ip", "-json", "link", "show", "eth0"))
    return {link["mtu"] for link in links}


def exchange_datagrams(nodes: Lab) -> bool:
    """Return True if datagrams of 500 to 4,000 bytes arrive in both directions between the two containers."""
    (pid_a, address_a), (pid_b, address_b) = inspect_container(nodes, "a"), inspect_container(nodes, "b")
    with (
        open_socket_in_namespace(pid_a, socket.AF_INET, 0) as a,
        open_socket_in_namespace(pid_b, socket.AF_INET, 0) as b,
    ):
        a.bind((address_a, 0))
        b.bind((address_b, 0))
        for size in (500, 1102, 1150, 1272, 1290, 1432, 4000):
            for sender, receiver in ((a, b), (b, a)):
                sender.sendto(bytes(size), receiver.getsockname())
                receiver.settimeout(2)
                try:
                    if len(receiver.recv(5000)) != size:
                        return False
                except TimeoutError:
                    return False
    return True


def list_checks(nodes: Lab) -> set[str]:
    """Return the checks of the doctor's findings, without its suggestions."""
    findings = json.loads(nodes.cluster.attempt("doctor", "--format", "json", node="a").stdout)["findings"]
    return {finding["check"] for finding in findings if not finding["is_suggestion"]}


def test_network_follows_its_smallest_node_and_manager_reports_a_lost_address() -> None:
    with start_engines() as nodes:
        a, b = nodes.on["a"], nodes.on["b"]
        # The default route of a leaves through a public device, which is larger than its private one.
        a.run("ip", "link", "add", "public", "up", "type", "veth", "peer", "name", "provider")
        a.run("ip", "route", "replace", "default", "dev", "public")
        a.run("ip", "link", "set", "net", "mtu", "1450")
        b.run("ip", "link", "set", "net", "mtu", "1280")
        b.run("ip", "route", "add", "10.64.8.0/24", "dev", "net")
        start_node(nodes, "a", "up", "--advertise", f"{a.address}:4242")
        start_node(nodes, "b", "join", f"{a.address}:4242")
        nodes.run("network", "create", "backend")
        create_service(nodes, "a")
        container = inspect_container(nodes, "a")
        assert container[1].startswith("10.65."), "the subnet avoids the route of b"
        assert list_mtus(nodes, "a") == {1300}

        create_service(nodes, "b")
        wait_until(lambda: list_mtus(nodes, "a", "b") == {1130}, "the running container has the MTU of b", READY_S)
        assert inspect_container(nodes, "a") == container
        wait_until(lambda: exchange_datagrams(nodes), "all datagrams arrive", READY_S)
        nodes.run("svc", "update", "a", "--force")
        assert list_mtus(nodes, "a") == {1130}, "the engine's network still has the old MTU"
        wait_until(lambda: "packet-size" not in list_checks(nodes), "the doctor accepts the MTU", READY_S)

        a.run("ip", "address", "del", f"{a.address}/24", "dev", "net")
        a.run("ip", "address", "add", f"{a.address}7/24", "dev", "net")
        assert f"--advertise {a.address}7:4242" in nodes.run("status")
        assert "address" in list_checks(nodes)
        nodes.run("stop")
        start_node(nodes, "a", "up", "--advertise", f"{a.address}7:4242")
        status = nodes.json("status")
        assert (status["advertise_address"], status["notes"]) == (f"{a.address}7:4242", [])


def test_ipv6_only_hosts_form_a_cluster_with_default_settings() -> None:
    with start_engines() as nodes:
        for machine in nodes.on.values():
            machine.run("ip", "-4", "address", "flush", "dev", "net")
            machine.run("ip", "link", "set", "net", "mtu", "1450")
        start_node(nodes, "a", "up")
        address = nodes.json("status")["advertise_address"]
        assert address == f"[{PREFIX_IPV6}1]:4242"
        start_node(nodes, "b", "join", address)
        nodes.run("network", "create", "backend")
        create_service(nodes, "a", "--publish", "8080:8000")
        create_service(nodes, "b")
        wait_until(lambda: exchange_datagrams(nodes), "all datagrams arrive", READY_S)

        def request_through_b() -> bool:
            with nodes.client.space.entered():
                client = socket.socket(socket.AF_INET6)
            with client:
                client.settimeout(5)
                try:
                    client.connect((f"{PREFIX_IPV6}2", 8080))
                    client.sendall(b"GET /busybox HTTP/1.0\r\n\r\n")
                    return client.recv(100).startswith(b"HTTP")
                except OSError:
                    return False

        wait_until(request_through_b, "the published port of b reaches the task on a", READY_S)
        wait_until(lambda: not {"packets", "packet-size"} & list_checks(nodes), "the mesh carries its MTU", READY_S)
