"""Tests the order in which a pull tries the service's, the cluster's and the node's registry credentials."""

from __future__ import annotations

import base64
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import ClusterRegistryCredentials
from swarm.executors.docker.image_pulls import ImagePuller

IMAGE = "registry.example/app:1"


async def pull(valid_user: str, error: str = "unauthorized") -> tuple[list[str], str]:
    """Pull from a registry that accepts one user. Return the users that were tried, and the pull's error."""
    tried: list[str] = []

    def pull_image(*_: object, auth_config: dict[str, str], **__: object) -> list[dict[str, str]]:
        tried.append(auth_config.get("username", ""))
        return [{}] if tried[-1] == valid_user else [{"error": error}]

    async def find(*_: object) -> None:
        return None

    async def login(_: str) -> ClusterRegistryCredentials:
        return ClusterRegistryCredentials("cluster", "pw", "new")

    api = SimpleNamespace(pull=pull_image)
    fake: Any = SimpleNamespace(find=find, login=login, ask=lambda function, **_: function(api))
    puller = ImagePuller(fake)
    puller.cluster = fake
    async with trio.open_nursery() as nursery:
        try:
            await puller.pull(IMAGE, base64.urlsafe_b64encode(b'{"username": "service"}').decode(), nursery)
        except ExecutorError as refusal:
            return tried, str(refusal)
    return tried, ""


@pytest.fixture(autouse=True)
def log_in_node(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    auths = {"registry.example": {"auth": base64.b64encode(b"node:pw").decode()}}
    (tmp_path / "config.json").write_text(json.dumps({"auths": auths}))


@pytest.mark.parametrize("users", [["service"], ["service", "cluster"], ["service", "cluster", "node"]])
async def test_refused_login_does_not_hide_a_valid_one(users: list[str]) -> None:
    assert await pull(users[-1]) == (users, "")


async def test_error_names_each_refused_login() -> None:
    _, error = await pull("nobody")
    assert "the service's own credentials" in error and "credentials for user cluster" in error
    assert "this node's `docker login`" in error


async def test_other_errors_try_no_further_login() -> None:
    tried, error = await pull("cluster", "manifest unknown")
    assert tried == ["service"] and "credentials" not in error
