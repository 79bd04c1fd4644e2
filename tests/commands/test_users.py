"""Tests for `swarm user ...`: the login command that it prints for users to paste."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.common.context import Context
from swarm.commands.users import users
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
