"""Finds free loopback ports for demos, tests and benchmarks, and reserves them until they are needed."""

from __future__ import annotations

import socket
from contextlib import suppress
from pathlib import Path

from swarm.model.addresses.published_ports import PUBLISHED_FIRST
from swarm.ports.entropy import SystemEntropy

CANDIDATE_PORTS = range(10_000, PUBLISHED_FIRST)
"""The range from which free ports are picked. It lies above the ports that services commonly use, and below the ports
that a cluster publishes automatically.
"""
CANDIDATE_PORTS_MIN = 1_000
"""The minimum number of candidate ports. With fewer, concurrent picks are likely to collide."""
RESERVE_ATTEMPTS_MAX = 100
_EPHEMERAL_RANGE_FILE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_EPHEMERAL_RANGE_DEFAULT = range(32_768, 61_000)


def exclude_ephemeral_ports(ephemeral_range: range, ports: range = CANDIDATE_PORTS) -> range:
    """Return the part of `ports` that is below the kernel's ephemeral port range.

    A restarting daemon must find its port free, and a starting one must not lose its port to an outgoing connection
    before it listens. If too few ports remain, return all of `ports`, since such a host has no safe ones.
    """
    below = range(ports.start, max(ports.start, min(ports.stop, ephemeral_range.start)))
    return below if len(below) >= CANDIDATE_PORTS_MIN else ports


def free_port(ports: range = CANDIDATE_PORTS) -> int:
    """Reserve a loopback TCP port and return it. Until this process exits, no other call in any process returns the
    same port.

    A server can listen on the port at any time, including after a restart, as long as it sets SO_REUSEADDR, which most
    servers do.
    """
    entropy = SystemEntropy()
    candidates = exclude_ephemeral_ports(_read_ephemeral_range(), ports)
    for _ in range(RESERVE_ATTEMPTS_MAX):
        port = entropy.integer(candidates.start, candidates.stop - 1)
        if _reserve_port(port):
            return port
    raise RuntimeError(
        f"no free port found between {candidates.start} and {candidates.stop} after {RESERVE_ATTEMPTS_MAX} attempts"
    )


def _reserve_port(port: int) -> bool:
    """Bind the port without listening, until this process exits. Return False if another program is using it.

    SO_REUSEADDR is set only after binding. Setting it earlier would let two programs reserve the same port, and without
    it no server could bind the port.
    """
    with socket.socket() as keeper, suppress(OSError):
        keeper.bind(("127.0.0.1", port))
        keeper.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        keeper.detach()
        return True
    return False


def is_port_free(port: int) -> bool:
    """Return True if the port can currently be bound on loopback."""
    with socket.socket() as probe, suppress(OSError):
        probe.bind(("127.0.0.1", port))
        return True
    return False


def _read_ephemeral_range() -> range:
    try:
        first, last = _EPHEMERAL_RANGE_FILE.read_text().split()
    except OSError:
        return _EPHEMERAL_RANGE_DEFAULT
    return range(int(first), int(last) + 1)
