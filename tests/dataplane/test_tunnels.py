"""Tests that published ports are routed between nodes through encrypted tunnels, even during key rotation."""

from __future__ import annotations

import json

import pytest

from swarm.model.addresses.published_ports import MESH_DEVICE_NAME, TUNNEL_DEVICES
from swarm.testing.daemons import wait_until
from tests.dataplane.lab import ENOUGH, Lab

pytestmark = pytest.mark.needs("own-engine", "wireguard")


def test_no_request_fails_while_all_nodes_rotate_their_keys(nodes: Lab) -> None:
    first = nodes.on["a"]
    ways = ("bridge", "fdb", "show", "dev", MESH_DEVICE_NAME)
    wait_until(lambda: first.run(*ways).count(" dst 10.127.") == 2, "packets are sent into the tunnels")
    asking = nodes.asking(first.address, 8080, "--pause", 0.01, "--least", ENOUGH)
    asking.wait_until_begun()
    (before,) = {tuple(each) for each in nodes.key_generations()}
    nodes.run("node", "rotate-key")
    wait_until(lambda: nodes.key_generations() == [[before[-1] + 1]] * 3, "all have new keys")
    answers = asking.end()
    assert answers.failed == {} and set(answers.by) == {"b", "c"}


def test_tunnel_devices_survive_a_daemon_restart(nodes: Lab) -> None:
    """If the device were recreated, packets would be lost until the next handshake."""

    def tunnels() -> dict[str, int]:
        devices = json.loads(nodes.on["b"].run("ip", "-json", "link", "show"))
        return {device["ifname"]: device["ifindex"] for device in devices if device["ifname"] in TUNNEL_DEVICES}

    wait_until(lambda: len(tunnels()) == 1, "the former key is withdrawn")
    before = tunnels()
    nodes.run("stop", node="b")
    nodes.start("b")
    nodes.wait_for("b", 8080)
    assert tunnels() == before
