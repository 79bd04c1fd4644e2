"""Tests the check for whether a server responds at a user-supplied address."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from swarm.ports.network.sockets import PERMISSION_DENIED_MESSAGE, probe_socket_address


@pytest.mark.parametrize(
    ("address", "why"),
    [
        ("tcp://[::1", "Invalid IPv6 URL"),
        ("tcp://here:many", "Port could not be cast"),
        ("ssh://here", "must be unix:///PATH or tcp://HOST:PORT"),
        ("unix:///nowhere", "no such socket"),
    ],
)
def test_invalid_address_returns_reason_instead_of_raising(address: str, why: str) -> None:
    assert why in probe_socket_address(address)


def test_permission_denied_is_distinguished_from_missing_socket(
    tmp_path: Path, ordinary_user: Callable[[], AbstractContextManager[None]]
) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "engine.sock"))
        listener.listen()
        (tmp_path / "engine.sock").chmod(0)
        with ordinary_user():
            assert probe_socket_address(f"unix://{tmp_path}/engine.sock") == PERMISSION_DENIED_MESSAGE
