"""`swarm stack deploy` by a deployer, from whom the managers hide registry logins."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve, frozen

from swarm.actors.control.user_replies import restore_hidden, veil
from swarm.commands.common.progress import Wait
from swarm.commands.stacks import stack
from swarm.commands.stacks.stack import DeployOptions, Resolve
from swarm.model.hidden import get_login, replace_login
from swarm.model.users import Access, Person
from swarm.wire.messages.control import GetService, ListServices, ServiceView, ServiceWritten, UpdateService
from tests.commands.stacks.test_stack import WEB, Cluster

ANNA = Person("anna", Access.DEPLOYER, ("shop",))


@frozen
class DeployersCluster(Cluster):
    """Filters services and restores updates as the leader does."""

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        match request:
            case ListServices():
                return veil(ANNA, request, super().ask(request))
            case GetService(id):
                return veil(ANNA, request, ServiceView(self.services[id], 1, 1))
            case UpdateService(id, plan_only=True):
                return veil(ANNA, request, ServiceWritten(self.services[id]))
            case UpdateService(id):
                request = evolve(request, spec=restore_hidden(ANNA, request.spec, self.services[id].spec))
        return super().ask(request)

    ask_quietly = ask


@pytest.mark.parametrize(("login", "updates", "stored"), [("", 0, "first"), ("first", 0, "first"), ("new", 1, "new")])
def test_deploy_updates_only_for_a_different_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, login: str, updates: int, stored: str
) -> None:
    file, cluster = tmp_path / "compose.yaml", DeployersCluster("")
    file.write_text(WEB)

    def deploy(login: str) -> None:
        monkeypatch.setattr(stack, "with_credentials", lambda spec: replace_login(spec, login))
        options = DeployOptions(resolve=Resolve.NEVER, with_auth=bool(login))
        stack.deploy(cluster, "shop", [str(file)], options, Wait(detach=True))

    deploy("first")
    cluster.changes.clear()
    deploy(login)
    assert len(cluster.changes) == updates
    assert get_login(cluster.services["id-shop_web"].spec) == stored
