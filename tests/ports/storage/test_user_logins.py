"""Tests the removal of saved logins, including corrupt ones."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.ports.storage import user_logins
from swarm.ports.storage.default_paths import LOCAL_CONTEXT, get_contexts_path, get_current_context
from swarm.runtime.errors import ErrorCode, SwarmError


@pytest.fixture(autouse=True)
def selected_login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Save a login named `shop` in an empty configuration directory, and select it."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("SWARM_CONTEXT", raising=False)
    credentials = user_logins.Credentials(b"certificate", b"key", b"root")
    user_logins.save_login(user_logins.UserLogin("shop", "ann", "cluster", ("m1:4242",), 0.0, credentials))
    user_logins.select_context("shop")


@pytest.mark.parametrize(
    ("file_name", "content"), [("context.json", b"{"), ("context.json", b"[]"), ("key.pem", None), ("root.pem", None)]
)
def test_corrupt_login_can_be_removed_as_its_error_suggests(file_name: str, content: bytes | None) -> None:
    path = Path(get_contexts_path(), "shop", file_name)
    if content is None:
        path.unlink()
    else:
        path.write_bytes(content)
    with pytest.raises(SwarmError) as caught:
        user_logins.load_login("shop")
    assert "swarm context rm shop" in caught.value.details["hint"]

    user_logins.remove_logins(["shop"])
    assert not path.parent.exists() and get_current_context() == LOCAL_CONTEXT


@pytest.mark.parametrize("unknown", ["other", "..", ""])
def test_unknown_name_removes_nothing(unknown: str) -> None:
    with pytest.raises(SwarmError) as caught:
        user_logins.remove_logins(["shop", unknown])
    assert caught.value.code is ErrorCode.NOT_FOUND and user_logins.list_contexts() == ["shop"]


def test_name_may_be_given_twice() -> None:
    user_logins.remove_logins(["shop", "shop"])
    assert user_logins.list_contexts() == []
