"""The way from a command to a manager elsewhere."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.ca.identity import PeerRole
from swarm.ports.storage.user_logins import Login, save
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire import relay
from tests.wire.certs import TestCluster

pytestmark = pytest.mark.integration


def test_managers_that_do_not_answer_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command said only that the connection had failed, below a traceback."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    credentials = TestCluster().credentials("anna", PeerRole.PERSON)
    save(Login("far", "anna", "cluster-a", ("127.0.0.1:1", "127.0.0.1:2"), 0.0, credentials))
    with pytest.raises(SwarmError) as caught:
        relay.connect("far")
    assert caught.value.code is ErrorCode.UNAVAILABLE and "swarm user invite" in caught.value.details["hint"]
    assert "no manager of far answers" in caught.value.text and "127.0.0.1:2" in caught.value.text
