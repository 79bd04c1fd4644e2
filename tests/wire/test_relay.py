"""Tests the relay that connects the CLI to a remote manager."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.ca.identity import PeerRole
from swarm.ports.storage.user_logins import UserLogin, save_login
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire import relay
from tests.wire.certs import TestCluster

pytestmark = pytest.mark.integration


def test_connection_error_lists_unreachable_managers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: the CLI printed a traceback and said only that the connection had failed."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    credentials = TestCluster().credentials("anna", PeerRole.PERSON)
    save_login(UserLogin("far", "anna", "cluster-a", ("127.0.0.1:1", "127.0.0.1:2"), 0.0, credentials))
    with pytest.raises(SwarmError) as caught:
        relay.connect_to_context("far")
    assert caught.value.code is ErrorCode.UNAVAILABLE and "swarm user invite" in caught.value.details["hint"]
    assert "cannot connect to any manager of far" in caught.value.text and "127.0.0.1:2" in caught.value.text
