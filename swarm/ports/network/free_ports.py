"""Finds free ports on loopback for demos, tests and benchmarks, and keeps them from other programs until they are needed."""

from __future__ import annotations

import socket
from contextlib import suppress
from pathlib import Path

from swarm.model.addresses.published_ports import PUBLISHED_FIRST
from swarm.ports.entropy import SystemEntropy

PORTS = range(10_000, PUBLISHED_FIRST)
"""Ports to draw from: between those that services usually have and those that a cluster publishes by itself."""
PORTS_MIN = 1_000
"""With fewer ports to draw from, two simultaneous draws are likely to collide."""
TRIES_MAX = 100
_OUTGOING = Path("/proc/sys/net/ipv4/ip_local_port_range")
_OUTGOING_DEFAULT = range(32_768, 61_000)


def below_outgoing(outgoing: range, ports: range = PORTS) -> range:
    """The part of `ports` below those that the kernel gives to outgoing connections.

    A daemon that restarts must find its port free, and one that starts must not lose it to another program's connection
    between the choice and the listening. If too few ports are left, returns all of `ports`: such a machine has no safe
    ones.
    """
    below = range(ports.start, max(ports.start, min(ports.stop, outgoing.start)))
    return below if len(below) >= PORTS_MIN else ports


def free_port(ports: range = PORTS) -> int:
    """A loopback port for TCP that no other call gets, in this process or another one, until this process ends.

    A server can listen there at any time, and again after it has stopped, if it sets SO_REUSEADDR, as servers usually do.
    """
    entropy = SystemEntropy()
    drawn_from = below_outgoing(_outgoing(), ports)
    for _ in range(TRIES_MAX):
        port = entropy.integer(drawn_from.start, drawn_from.stop - 1)
        if _keep(port):
            return port
    raise RuntimeError(f"no free port found among {TRIES_MAX} between {drawn_from.start} and {drawn_from.stop}")


def _keep(port: int) -> bool:
    """Bind the port without listening, until this process ends. Returns false if another program has it.

    The option comes after the binding: with it, two programs could bind the port at once. Without it, no server could.
    """
    with socket.socket() as keeper, suppress(OSError):
        keeper.bind(("127.0.0.1", port))
        keeper.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        keeper.detach()
        return True
    return False


def is_free(port: int) -> bool:
    """Whether the port can be bound on loopback now."""
    with socket.socket() as probe, suppress(OSError):
        probe.bind(("127.0.0.1", port))
        return True
    return False


def _outgoing() -> range:
    try:
        first, last = _OUTGOING.read_text().split()
    except OSError:
        return _OUTGOING_DEFAULT
    return range(int(first), int(last) + 1)
