"""Tests reading `docker login` credentials into the form that a service spec stores."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest

from swarm.executors.base import ExecutorError
from swarm.executors.docker.image_pulls import encode_local_credentials, parse_auth


def test_each_registry_has_its_own_credentials(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    auths = {"registry.example.com": {"auth": base64.b64encode(b"me:pass").decode()}}
    (tmp_path / "config.json").write_text(json.dumps({"auths": auths}))
    found = parse_auth(encode_local_credentials("registry.example.com/team/app:1@sha256:" + "0" * 64))
    assert found is not None and (found["username"], found["password"]) == ("me", "pass")
    assert encode_local_credentials("other.example.com/app") == encode_local_credentials("nginx") == ""
    with pytest.raises(ExecutorError, match=r"credentials for image -bad\.example\.com/app cannot be read"):
        encode_local_credentials("-bad.example.com/app")


@pytest.mark.parametrize(
    ("entry", "found"),
    [
        ({"auth": ""}, None),
        ({"auth": "", "username": "me", "password": "pass"}, ("me", "pass")),
        ({"username": "me", "password": "pass"}, ("me", "pass")),
        (None, None),
        ({}, None),
    ],
)
def test_auth_entries_accepted_by_docker_are_parsed(
    entry: object, found: tuple[str, str] | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "config.json").write_text(
        json.dumps({"auths": {"broken.example": {"auth": "YWJj"}, "r.example": entry}})
    )
    login = parse_auth(encode_local_credentials("r.example/app"))
    assert (login and (login["username"], login["password"])) == found
    with pytest.raises(ExecutorError, match=r"`docker login broken\.example` to renew them"):
        encode_local_credentials("broken.example/app")


def test_docker_auth_config_variable_overrides_config_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def auths(user: str) -> str:
        return json.dumps({"auths": {"r.example": {"auth": base64.b64encode(f"{user}:p".encode()).decode()}}})

    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "config.json").write_text(auths("file"))
    monkeypatch.setenv("DOCKER_AUTH_CONFIG", auths("variable"))
    assert (parse_auth(encode_local_credentials("r.example/app")) or {})["username"] == "variable"
    monkeypatch.setenv("DOCKER_AUTH_CONFIG", "{")
    with pytest.raises(ExecutorError, match="DOCKER_AUTH_CONFIG is not a JSON object"):
        encode_local_credentials("r.example/app")


def test_credential_helpers_are_used_for_their_registries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    helper = tmp_path / "docker-credential-mine"
    helper.write_text('#!/bin/sh\necho \'{"Username": "me", "Secret": "pass"}\'\n')
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/bin:/usr/bin")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    helpers = {"r.example": "mine", "gone.example": "gone"}
    (tmp_path / "config.json").write_text(json.dumps({"credHelpers": helpers}))
    assert (parse_auth(encode_local_credentials("r.example/app")) or {})["Username"] == "me"
    assert encode_local_credentials("nginx") == ""
    with pytest.raises(ExecutorError, match=r"docker-credential-gone is configured in .* but is not installed"):
        encode_local_credentials("gone.example/app")
