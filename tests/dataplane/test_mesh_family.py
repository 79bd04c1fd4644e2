"""Tests that the mesh device follows the address family of the nodes."""

from __future__ import annotations

import sys

import pytest

from tests.lab.network import new_space

pytestmark = [pytest.mark.integration, pytest.mark.needs("netns")]

SCRIPT = """
import socket, trio
from swarm.ports.published_ports.data_plane import MeshTopology
from swarm.ports.published_ports.mesh_links import are_routes_intact, ensure_device, set_peers

async def set_up(hosts, mtu=1370):
    topology = MeshTopology(1, hosts, 4789, mtu=mtu)
    await ensure_device(topology)
    await set_peers(topology)
    assert await are_routes_intact(topology)
    return socket.if_nametoindex("swarm-mesh")

async def main():
    four, six = {1: "198.18.0.1", 2: "198.18.0.2"}, {1: "2001:db8::1", 2: "2001:db8::2"}
    first = await set_up({})
    assert await set_up(four) == first, "a device of the right family is kept"
    second = await set_up(six)
    assert await set_up({}) == second, "a device is kept while the family is unknown"
    await trio.run_process(["ip", "link", "delete", "swarm-mesh"])
    await set_up({})
    await set_up(six, mtu=1300)

trio.run(main)
"""


def test_device_that_was_created_before_the_family_was_known_is_replaced() -> None:
    with new_space() as space:
        space.run(sys.executable, "-c", SCRIPT)
        assert "mtu 1300" in space.run("ip", "link", "show", "swarm-mesh")
