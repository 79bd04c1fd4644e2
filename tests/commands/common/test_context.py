"""Where commands go."""

from __future__ import annotations

from pathlib import Path

from swarm.commands.common.context import socket_path


def test_a_cluster_elsewhere_is_no_path() -> None:
    """`swarm events` looked for a socket of this name in the present directory."""
    assert socket_path("context:10.0.0.1") == "context:10.0.0.1"
    assert socket_path("swarm.sock") == str(Path("swarm.sock").absolute())
