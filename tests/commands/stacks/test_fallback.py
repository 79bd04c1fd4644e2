"""Tests for the stack commands of users who may not start a release."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import frozen

from swarm.commands.common.progress import WaitOptions
from swarm.commands.stacks import stack
from swarm.commands.stacks.stack import DeployOptions, ResolveImagePolicy
from swarm.model.users import UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.stacks import DeployStack, RemoveStack
from swarm.wire.messages.users import UserView, WhoAmI
from tests.commands.stacks.test_stack import WEB, Cluster


@frozen
class RefusingCluster(Cluster):
    """A fake cluster that refuses the user's requests about releases."""

    user: UserView = UserView("anna", UserRole.VIEWER)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, DeployStack | RemoveStack):
            raise SwarmError(ErrorCode.DENIED, "anna may not change stack 'shop'")
        return self.user if isinstance(request, WhoAmI) else super().ask(request)

    ask_or_raise = ask


def deploy(cluster: Cluster, directory: Path, *, plan: bool) -> None:
    file = directory / "compose.yaml"
    file.write_text(WEB)
    options = DeployOptions(plan=plan, resolve=ResolveImagePolicy.NEVER)
    stack.deploy(cluster, "shop", [str(file)], options, WaitOptions(detach=True))


def test_viewer_can_plan_a_deploy(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = RefusingCluster("")
    deploy(cluster, tmp_path, plan=True)
    printed = capsys.readouterr()
    assert "shop_web" in printed.out and "anna is a viewer, so the leader has not validated" in printed.err
    assert cluster.changes == []


def test_grant_for_a_part_of_a_stack_still_deploys_and_removes_it(tmp_path: Path) -> None:
    cluster = RefusingCluster("", user=UserView("anna", UserRole.DEPLOYER, ("shop_web", "shop_default")))
    deploy(cluster, tmp_path, plan=False)
    assert list(cluster.services) == ["id-shop_web"]
    stack.remove(cluster, ["shop"], WaitOptions(detach=True))
    assert not cluster.services


@pytest.mark.parametrize(
    ("role", "grants", "plan"),
    [(UserRole.VIEWER, (), False), (UserRole.DEPLOYER, ("blog",), True), (UserRole.DEPLOYER, ("shop",), False)],
)
def test_other_refusals_are_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], role: UserRole, grants: tuple[str, ...], plan: bool
) -> None:
    cluster = RefusingCluster("", user=UserView("anna", role, grants))
    with pytest.raises(SystemExit):
        deploy(cluster, tmp_path, plan=plan)
    assert "may not change stack" in capsys.readouterr().err and cluster.changes == []
