"""Tests that containers reach a service over IPv6, on three nodes that each have their own engine."""

from __future__ import annotations

from collections import Counter

import pytest

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.lab import QUICK, READY_S, Lab

pytestmark = pytest.mark.needs("own-engine")

SERVE = "mkdir /www; echo {{.Node.Hostname}} >/www/name; exec httpd -f -p '[::]:80' -h /www"
ASKED = 24


def create(nodes: Lab, name: str, where: str, command: str) -> None:
    """Create a global service on the `backend` network, constrained by `where`."""
    options = ("--mode", "global", "--constraint", where, "--network", "backend", "--stop-grace-period", "0s")
    nodes.run("svc", "create", "--name", name, "--image", TEST_IMAGE, *options, *QUICK, "--", "sh", "-c", command)


def test_a_container_reaches_a_service_on_two_other_nodes(engines: Lab) -> None:
    nodes = engines
    create(nodes, "web", "node.hostname!=a", SERVE)
    create(nodes, "client", "node.hostname==a", "exec sleep 999")
    container = nodes.on["a"].docker("ps", "--quiet", "--filter", "label=swarm.service.name=client").strip()

    def say(command: str) -> str:
        return nodes.on["a"].docker("exec", container, "sh", "-c", f"{command} 2>&1 || true")

    (shown,) = nodes.json("svc", "inspect", "web")
    address = shown["addresses"][0]["address_ipv6"]
    wait_until(lambda: address in say("nslookup -type=AAAA web"), "the name leads to the service's address", READY_S)
    (details,) = nodes.json("network", "inspect", "backend")
    (tasks,) = [service["addresses_ipv6"] for service in details["services"] if service["name"] == "web"]
    found = say("nslookup -type=AAAA tasks.web")
    assert len(tasks) == 2 and all(task in found for task in tasks)
    ask = f"timeout 5 wget -qO- 'http://[{address}]/name'"
    wait_until(lambda: {say(ask), say(ask)} <= {"b\n", "c\n"}, "the servers have started", READY_S)
    seen = Counter(say(f"for i in $(seq {ASKED}); do {ask}; done").split())
    assert {*seen} == {"b", "c"} and seen.total() == ASKED
    nodes.run("svc", "rm", "web", "client")
