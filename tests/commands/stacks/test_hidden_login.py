"""Tests for `swarm stack deploy` run by a deployer, from whom the managers hide registry credentials."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve, frozen

from swarm.actors.control.user_replies import filter_reply, restore_hidden_fields
from swarm.commands.common.progress import WaitOptions
from swarm.commands.stacks import images
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from swarm.model.hidden import get_registry_auth, replace_registry_auth
from swarm.model.users import User, UserRole
from swarm.wire.messages.control import GetService, ListServices, ServiceView, ServiceWriteResult, UpdateService
from tests.commands.stacks.test_stack import WEB, Cluster

ANNA = User("anna", UserRole.DEPLOYER, ("shop",))


@frozen
class DeployersCluster(Cluster):
    """A fake cluster that, like the leader, redacts services in replies and restores the hidden fields in updates."""

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        match request:
            case ListServices():
                return filter_reply(ANNA, request, super().ask(request))
            case GetService(id):
                return filter_reply(ANNA, request, ServiceView(self.services[id], 1, 1))
            case UpdateService(id, plan_only=True):
                return filter_reply(ANNA, request, ServiceWriteResult(self.services[id]))
            case UpdateService(id):
                request = evolve(request, spec=restore_hidden_fields(ANNA, request.spec, self.services[id].spec))
        return super().ask(request)

    ask_or_raise = ask


@pytest.mark.parametrize(("login", "updates", "stored"), [("", 0, "first"), ("first", 0, "first"), ("new", 1, "new")])
def test_deploy_updates_only_for_a_different_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, login: str, updates: int, stored: str
) -> None:
    file, cluster = tmp_path / "compose.yaml", DeployersCluster("")
    file.write_text(WEB)

    def deploy(login: str) -> None:
        monkeypatch.setattr(images, "add_registry_credentials", lambda spec: replace_registry_auth(spec, login))
        options = DeployOptions(resolve=ResolveImagePolicy.NEVER, with_auth=bool(login))
        deploy_stack(cluster, "shop", [str(file)], options, WaitOptions(detach=True))

    deploy("first")
    cluster.changes.clear()
    deploy(login)
    assert len(cluster.changes) == updates
    assert get_registry_auth(cluster.services["id-shop_web"].spec) == stored
