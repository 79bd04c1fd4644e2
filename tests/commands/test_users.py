"""Tests for `swarm user ...`: the login command that it prints for users to paste."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from swarm.ca.tokens import ACCESS_TOKEN_PREFIX
from swarm.commands.common.context import Context, resolve_socket_path
from swarm.commands.local.log import read_log
from swarm.commands.users import login, users
from swarm.model.users import UserRole
from swarm.wire.messages.users import Invitation, UserView


class Cluster(Context):
    """A fake cluster that issues an invitation for any user name."""

    def ask(self, request: Any, timeout_s: float = 0) -> Any:
        return Invitation(UserView(request.name, UserRole.DEPLOYER, ("shop",)), "SWARM-1-secret", "m1:4242")


def test_printed_login_command_hides_its_token_from_process_lists(capsys: pytest.CaptureFixture[str]) -> None:
    users.add(Cluster(""), "anna", None, ["shop"], None, "24h")
    assert "    SWARM_TOKEN=SWARM-1-secret swarm login m1:4242" in capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(
    ("role", "stacks", "access"),
    [(None, None, UserRole.VIEWER), (None, ["shop"], UserRole.DEPLOYER), ("viewer", ["shop"], UserRole.VIEWER)],
)
def test_stack_implies_deployer_role_only_if_no_role_is_given(
    role: str | None, stacks: list[str] | None, access: UserRole
) -> None:
    asked: list[UserRole] = []

    class Noting(Cluster):
        def ask(self, request: Any, timeout_s: float = 0) -> Any:
            asked.append(request.access)
            return super().ask(request)

    users.add(Noting(""), "vera", role, stacks, None, "24h")
    assert asked == [access]


@pytest.mark.parametrize("variable", ["SWARM_SOCKET", "SWARM_ADDRESS", "SWARM_CONTEXT", ""])
def test_context_use_names_the_variable_that_overrides_it(
    variable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "environ", {"XDG_CONFIG_HOME": str(tmp_path), variable: "elsewhere"})
    login.use_context("local")
    note = capsys.readouterr().err
    assert f"{variable} is set and overrides" in note if variable else not note


@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        ({"SWARM_TOKEN": f"{ACCESS_TOKEN_PREFIX}-x", "SWARM_ADDRESS": ""}, "SWARM_ADDRESS is empty"),
        ({"SWARM_ADDRESS": "127.0.0.1:1"}, "SWARM_TOKEN is empty"),
        ({"SWARM_ADDRESS": "manager", "SWARM_TOKEN": "x"}, "write HOST:PORT"),
        ({"SWARM_ADDRESS": "127.0.0.1:1", "SWARM_TOKEN": "SWARM-1-x"}, "an access token starts with"),
    ],
)
def test_incomplete_token_environment_never_falls_back_to_another_cluster(
    environment: dict[str, str], expected: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "environ", environment)
    with pytest.raises(SystemExit):
        resolve_socket_path(None)
    assert expected in capsys.readouterr().err


@pytest.mark.parametrize(("token", "expected"), [("SWARM-1-x", "user invite"), (ACCESS_TOKEN_PREFIX, "SWARM_ADDRESS")])
def test_login_with_a_wrong_token_names_the_remedy_for_users(
    token: str, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with pytest.raises(SystemExit):
        login.login("127.0.0.1:1", token, None)
    assert expected in capsys.readouterr().err


def test_log_from_a_login_says_to_run_it_on_a_manager(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("SWARM_CONTEXT", "production")
    with pytest.raises(SystemExit):
        read_log(tmp_path)
    assert "does not work from a login" in capsys.readouterr().err
