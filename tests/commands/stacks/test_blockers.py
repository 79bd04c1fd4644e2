"""Tests how `swarm stack deploy` shows blockers, and what it does about them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands.common.progress import WaitOptions
from swarm.commands.stacks import blockers, releases
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from swarm.model.reports.blockers import Blocker, BlockerPolicy
from swarm.wire.messages.stacks import DeployStack
from tests.commands.stacks.test_releases import Cluster

FILE = """\
services:
  web:
    image: web:1
    network_mode: bridge
    volumes:
      - /srv/logs:/data/logs
      - /srv/web:/data
"""
BLOCKER = Blocker("shop_web", "volumes", "no node has it", "create it", "/data")
LINE = "compose.yaml:7: services.web.volumes[1]: no node has it"


@frozen
class BlockedCluster(Cluster):
    """A leader that finds one of `found` for each request, until none is left."""

    found: list[Blocker] = field(factory=list)

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        if not isinstance(request, DeployStack) or not self.found:
            return super().ask_or_raise(request, timeout_s)
        blocker = self.found.pop(0)
        is_refused = request.on_blockers is BlockerPolicy.REFUSE and blocker.stops_deploy
        result = super().ask_or_raise(evolve(request, plan_only=request.plan_only or is_refused), timeout_s)
        return evolve(result, blockers=(blocker,))


@pytest.fixture(autouse=True)
def project(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    Path("compose.yaml").write_text(FILE)
    sleeps: list[float] = []
    monkeypatch.setattr(blockers, "sleep_blocking", sleeps.append)
    monkeypatch.setattr(blockers, "monotonic_seconds", lambda: sum(sleeps))


def deploy(cluster: Cluster, *, plan: bool = False, detach: bool = False) -> int:
    options = DeployOptions(plan=plan, resolve=ResolveImagePolicy.NEVER)
    try:
        deploy_stack(cluster, "shop", (), options, WaitOptions(detach=detach))
    except SystemExit as end:
        return int(end.code or 0)
    return 0


@pytest.mark.parametrize(
    ("found", "options", "code", "is_deployed", "level"),
    [
        ([BLOCKER], {"plan": True}, 1, False, "error"),
        ([evolve(BLOCKER, stops_deploy=False)], {"plan": True}, 1, False, "error"),
        ([BLOCKER], {}, 1, False, "error"),
        ([BLOCKER], {"detach": True}, 0, True, "warning"),
        ([evolve(BLOCKER, stops_deploy=False)], {}, 0, True, "warning"),
        ([evolve(BLOCKER, may_clear=True)] * 5, {}, 0, True, "error"),
        ([evolve(BLOCKER, may_clear=True)] * 20, {}, 1, False, "error"),
    ],
)
def test_blocker_is_shown_once_with_its_line(
    found: list[Blocker], options: Any, code: int, is_deployed: bool, level: str, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = BlockedCluster("socket", found=[*found])
    assert deploy(cluster, **options) == code
    assert bool(cluster.world.store.stacks.all()) == is_deployed
    errors = capsys.readouterr().err
    assert errors.startswith(f"{level}: {LINE}\nhint: create it\n") and errors.count(LINE) == 1


def test_json_plan_has_the_blockers_of_each_service(capsys: pytest.CaptureFixture[str]) -> None:
    assert deploy(BlockedCluster("socket", format="json", found=[BLOCKER]), plan=True) == 1
    (step,) = json.loads(capsys.readouterr().out)
    place = {"line": "compose.yaml:7", "key": "services.web.volumes[1]"}
    assert step["blockers"] == [{**place, "text": "no node has it", "remedy": "create it"}]


def test_blocker_that_several_services_share_is_counted(capsys: pytest.CaptureFixture[str]) -> None:
    found = [Blocker(f"shop_{name}", "image", f"shop_{name} has no image", "push it") for name in "abcdef"]
    releases.print_blockers(found, None, "error")
    assert (
        capsys.readouterr().err
        == "error: shop_a has no image (also in shop_b, shop_c, shop_d and 2 more)\nhint: push it\n"
    )
