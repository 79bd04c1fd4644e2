"""Tests where `swarm docker-socket` creates its socket."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm.commands.docker.api_socket import _choose_socket_path
from swarm.wire.local import SOCKET_PATH_BYTES_MAX


def test_each_command_gets_a_private_socket(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with (
        _choose_socket_path(None, "shop", has_command=True) as one,
        _choose_socket_path(None, "shop", has_command=True) as other,
    ):
        assert one != other
        assert os.stat(os.path.dirname(one)).st_mode & 0o077 == 0
    assert not os.path.exists(os.path.dirname(one))


def test_long_home_directory_falls_back_to_a_short_socket_path(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The kernel limits the length of a socket path."""
    monkeypatch.setenv("XDG_CONFIG_HOME", f"/home/{'a' * SOCKET_PATH_BYTES_MAX}")
    with _choose_socket_path(None, "shop", has_command=False) as place:
        assert len(os.fsencode(place)) <= SOCKET_PATH_BYTES_MAX
    monkeypatch.setenv("XDG_CONFIG_HOME", "/home/a")
    with _choose_socket_path(None, "shop", has_command=False) as place:
        assert place == "/home/a/swarm/clusters/shop/docker.sock"
    with _choose_socket_path("/run/mine", "shop", has_command=True) as place:
        assert place == "/run/mine"
