"""Tests that no datagram is lost or sent unencrypted while all nodes rotate their keys.

Three hosts are created as network namespaces, each running the real `tunnel` actor. Every node sends to every other
node at a steady rate.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence

import pytest
import trio

from swarm.actors.tunnel.messages import TunnelKeySettings
from swarm.runtime import open_scope
from tests.actors.tunnel.boxes import Box, boxes, cluster, is_fully_encrypted, wait_for_condition

pytestmark = pytest.mark.needs("wireguard")

RATE = 400
"""Datagrams per second from each node to each other node, well below the rate at which `wireguard-go` saturates and
drops packets.
"""
UNDER_WAY_S = 30
"""Seconds after the last send at which a datagram that has not arrived counts as lost."""
RECEIVE = """
import socket, sys
wanted, heard, taken = int(sys.argv[2]), set(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
taken.setsockopt(socket.SOL_SOCKET, 33, 1 << 24)  # SO_RCVBUFFORCE
taken.bind((sys.argv[1], 9))
print("ready", flush=True)
while len(heard) < wanted and (got := taken.recvfrom(2048))[0] != b"end":
    heard.add((got[1][0], got[0]))
print(len(heard), flush=True)
"""
SEND = """
import socket, sys, time
count, rate, others = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
out = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
for number in range(count):
    time.sleep(1 / rate)  # a late sender does not catch up: a burst would fill the sockets of `wireguard-go`
    for other in others:
        out.sendto(b"%0100d" % number, (other, 9))
"""


async def replace_keys(nodes: Sequence[Box]) -> None:
    """Rotate the keys of all nodes at once, and wait until the old keys are withdrawn."""
    wanted = max(key.generation for node in nodes for key in node.store.keys) + 1
    for node in nodes:
        assert node.tunnel is not None
        node.tunnel.offer(TunnelKeySettings(wanted, 24 * 3600.0))
    await wait_for_condition(
        lambda: all([key.generation for key in node.store.keys] == [wanted] for node in nodes), "new keys"
    )


@pytest.fixture
def nodes() -> Iterator[list[Box]]:
    with boxes(3) as made:
        yield made


@pytest.mark.parametrize(("datagrams", "rate"), [(6_000, 150), pytest.param(100_000, RATE, marks=pytest.mark.soak)])
async def test_key_rotation_under_load_loses_no_datagrams(nodes: list[Box], datagrams: int, rate: int) -> None:
    """Send about `datagrams` datagrams, and rotate all keys repeatedly until they have been sent."""
    flows = len(nodes) * (len(nodes) - 1)
    each = -(-datagrams // flows)
    async with open_scope("load") as scope, cluster(scope, nodes):
        await wait_for_condition(lambda: is_fully_encrypted(nodes), "the network is led through the tunnels")
        for node in nodes:
            node.watch()
        receivers = [node.python(RECEIVE, node.address, str(each * (len(nodes) - 1))) for node in nodes]
        for receiver in receivers:
            assert receiver.stdout is not None and receiver.stdout.readline() == "ready\n"
        senders = [
            node.python(SEND, str(each), str(rate), *(other.address for other in nodes if other is not node))
            for node in nodes
        ]
        rotations = 0
        while any(sender.poll() is None for sender in senders):
            await replace_keys(nodes)
            rotations += len(nodes)
        for sender in senders:
            sender.communicate()
        with trio.move_on_after(UNDER_WAY_S):
            while any(receiver.poll() is None for receiver in receivers):
                await trio.sleep(0.05)
        heard = sum(_stop(node, receiver) for node, receiver in zip(nodes, receivers, strict=True))
    assert rotations >= len(nodes)
    assert heard == each * flows
    assert not any(node.plain() for node in nodes)


def _stop(node: Box, receiver: subprocess.Popen[str]) -> int:
    """Stop a receiver and return how many datagrams it got. A receiver that got them all has already exited."""
    if receiver.poll() is None:
        end = f"import socket; socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(b'end', ('{node.address}', 9))"
        node.python(end).communicate()
    return int(receiver.communicate()[0])
