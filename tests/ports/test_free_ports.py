"""Tests the allocation of free ports that servers bind later."""

from __future__ import annotations

import socket

import pytest

from swarm.ports.network.free_ports import CANDIDATE_PORTS, exclude_ephemeral_ports, free_port, is_port_free


@pytest.mark.parametrize(
    ("outgoing", "wanted"),
    [
        (range(32_768, 61_000), CANDIDATE_PORTS),
        (range(20_000, 61_000), range(10_000, 20_000)),
        (range(10_500, 61_000), CANDIDATE_PORTS),  # five hundred are too few to draw from
        (range(1_024, 65_536), CANDIDATE_PORTS),
    ],
)
def test_ephemeral_range_is_avoided_if_enough_ports_remain(outgoing: range, wanted: range) -> None:
    assert exclude_ephemeral_ports(outgoing) == wanted


def test_port_in_use_is_not_allocated() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        assert not is_port_free(port)
        with pytest.raises(RuntimeError, match="no free port"):
            free_port(range(port, port + 1))


def test_port_is_allocated_only_once_and_can_be_bound() -> None:
    """Regression test: two daemons in different tests picked the same port."""
    port = free_port()
    assert port in CANDIDATE_PORTS and not is_port_free(port)
    with pytest.raises(RuntimeError, match="no free port"):
        free_port(range(port, port + 1))
    for host in ("127.0.0.1", ""):
        with socket.create_server((host, port)), socket.create_connection(("127.0.0.1", port)):
            pass
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))
