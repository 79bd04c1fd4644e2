"""Where `swarm docker-socket` makes its socket."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm.commands.docker.api_socket import _place
from swarm.wire.local import PATH_BYTES_MAX


def test_each_command_has_a_socket_of_its_own(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with _place(None, "shop", has_command=True) as one, _place(None, "shop", has_command=True) as other:
        assert one != other
        assert os.stat(os.path.dirname(one)).st_mode & 0o077 == 0
    assert not os.path.exists(os.path.dirname(one))


def test_a_long_home_directory_is_no_obstacle(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The kernel takes no longer path for a socket."""
    monkeypatch.setenv("XDG_CONFIG_HOME", f"/home/{'a' * PATH_BYTES_MAX}")
    with _place(None, "shop", has_command=False) as place:
        assert len(os.fsencode(place)) <= PATH_BYTES_MAX
    monkeypatch.setenv("XDG_CONFIG_HOME", "/home/a")
    with _place(None, "shop", has_command=False) as place:
        assert place == "/home/a/swarm/clusters/shop/docker.sock"
    with _place("/run/mine", "shop", has_command=True) as place:
        assert place == "/run/mine"
