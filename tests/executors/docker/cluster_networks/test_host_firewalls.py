"""Tests that containers can reach DNS and each other when the host firewall drops traffic by default."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio

from tests.executors.docker.cluster_networks.test_networks_ipv6 import BACKEND, WEB, nodes, two, wait_for_response
from tests.lab.engines import Machine

pytestmark = pytest.mark.needs("own-engine")

__all__ = ["two"]

TOOLS = {"iptables": "icmp", "ip6tables": "icmpv6"}
GATEWAY = "10.64.1.1"
ANSWER = f"""
import socket, threading
datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
datagrams.bind(("{GATEWAY}", 53))
servers = [socket.create_server(("{GATEWAY}", port)) for port in (53, 54)]
print("ready", flush=True)
def accept(server):
    while True:
        server.accept()[0].close()
for server in servers:
    threading.Thread(target=accept, args=[server]).start()
while True:
    datagrams.sendto(*datagrams.recvfrom(99))
"""
ASK = f"""
import socket
datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
datagrams.settimeout(2)
datagrams.sendto(b"x", ("{GATEWAY}", 53))
datagrams.recv(9)
socket.create_connection(("{GATEWAY}", 53), 2).close()
try:
    socket.create_connection(("{GATEWAY}", 54), 0.5)
except TimeoutError:
    print("names only")
"""


@pytest.fixture
def closed(two: list[Machine]) -> Iterator[Machine]:
    """The first host, with its firewall policies set to DROP."""
    here = two[0]
    policies = {(tool, chain): "ACCEPT" for tool in TOOLS for chain in ("INPUT", "FORWARD")}
    policies["iptables", "FORWARD"] = "DROP"  # the engine's own choice
    for tool, icmp in TOOLS.items():
        here.run(tool, "-A", "INPUT", "-p", icmp, "-j", "ACCEPT")
    for tool, chain in policies:
        here.run(tool, "-P", chain, "DROP")
    yield here
    for (tool, chain), policy in policies.items():
        here.run(tool, "-P", chain, policy)
    for tool, icmp in TOOLS.items():
        here.run(tool, "-D", "INPUT", "-p", icmp, "-j", "ACCEPT")


@contextmanager
def run_gateway_server(machine: Machine) -> Iterator[None]:
    """Run a process on the host that listens on the network's gateway address."""
    with subprocess.Popen([*machine.inside, sys.executable, "-c", ANSWER], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None and process.stdout.readline() == b"ready\n"
        yield
        process.kill()


def list_filter_rules(machine: Machine) -> list[str]:
    saved = "".join(machine.run(f"{tool}-save", "-t", "filter") for tool in TOOLS)
    return [line for line in saved.splitlines() if line.startswith("-A")]


async def test_dns_and_services_are_reachable_with_default_drop_firewall(two: list[Machine], closed: Machine) -> None:
    before = list_filter_rules(closed)
    async with nodes(two, BACKEND) as it:
        server, client = await it.task(0, "server"), await it.task(0, "client")
        await it.serve({WEB: (server.addresses[0].address_ipv6,)})
        await wait_for_response(closed, client, WEB, "server")
        with run_gateway_server(closed):
            pid = closed.docker("inspect", "--format", "{{.State.Pid}}", client.handle).strip()
            inside = ("nsenter", f"--net=/proc/{pid}/ns/net", sys.executable, "-c", ASK)
            assert await trio.to_thread.run_sync(closed.run, *inside) == "names only\n"
    assert list_filter_rules(closed) == before
