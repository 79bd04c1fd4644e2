"""Tests how commands determine which daemon to connect to."""

from __future__ import annotations

from pathlib import Path

from swarm.commands.common.context import resolve_socket_path


def test_remote_context_is_not_treated_as_a_socket_path() -> None:
    """Regression test: `swarm events` looked for a socket with this name in the current directory."""
    assert resolve_socket_path("context:10.0.0.1") == "context:10.0.0.1"
    assert resolve_socket_path("swarm.sock") == str(Path("swarm.sock").absolute())
