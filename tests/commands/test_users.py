"""`swarm user ...`: what it prints for people to paste."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.common.context import Context
from swarm.commands.users import users
from swarm.model.users import Access
from swarm.wire.messages.users import Invitation, PersonView


class Cluster(Context):
    """Invites whoever is named."""

    def ask(self, request: Any, timeout_s: float = 0) -> Any:
        return Invitation(PersonView(request.name, Access.DEPLOYER, ("shop",)), "SWARM-1-secret", "m1:4242")


def test_the_line_that_logs_in_hides_its_token_from_process_lists(capsys: pytest.CaptureFixture[str]) -> None:
    users.add(Cluster(""), "anna", None, ["shop"], None, "24h")
    assert "    SWARM_TOKEN=SWARM-1-secret swarm login m1:4242" in capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(
    ("role", "stacks", "access"),
    [(None, None, Access.VIEWER), (None, ["shop"], Access.DEPLOYER), ("viewer", ["shop"], Access.VIEWER)],
)
def test_a_stack_makes_a_deployer_only_if_no_role_is_named(
    role: str | None, stacks: list[str] | None, access: Access
) -> None:
    asked: list[Access] = []

    class Noting(Cluster):
        def ask(self, request: Any, timeout_s: float = 0) -> Any:
            asked.append(request.access)
            return super().ask(request)

    users.add(Noting(""), "vera", role, stacks, None, "24h")
    assert asked == [access]
