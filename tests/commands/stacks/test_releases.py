"""Tests for the output and exit codes of `swarm stack deploy`, `rollback` and `history` on a cluster with releases."""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.stacks import releases, stack
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from swarm.model.reports.routes import OutcomeSample
from swarm.model.stacks import FailurePolicy
from swarm.plan.stacks.monitor import ReleaseMonitor
from swarm.plan.stacks.progress import build_release_progress
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import FollowLogs, ListServices, ServiceView
from swarm.wire.messages.routes import CountRequestOutcomes
from swarm.wire.messages.stacks import DeployStack, ListReleases, ReleaseView, RollbackStack, WatchRelease
from tests.plan.stacks.world import StackWorld

FILE = """
services:
  migrate: {image: "migrate:$V", restart: "no", network_mode: bridge}
  web:
    image: "web:$V"
    network_mode: bridge
    depends_on: {migrate: {condition: service_completed_successfully}}
"""


@frozen
class Cluster(Context):
    """A leader that runs the real planners in simulated time."""

    world: StackWorld = field(factory=StackWorld)

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        world = self.world
        match request:
            case DeployStack(declaration, prune, plan_only):
                return world.deploy(
                    declaration, request.on_failure, prune=prune, plan_only=plan_only, message=self.message
                )
            case RollbackStack(_, number):
                return world.roll_back_stack(number)
            case ListReleases(name):
                return tuple(
                    [ReleaseView(release, "anna") for release in reversed(world.store.stacks.list_releases(name))]
                )
            case CountRequestOutcomes():
                return OutcomeSample()
        assert isinstance(request, ListServices)
        return tuple([ServiceView(service, 1, 1) for service in world.store.services()])

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Iterator[Any]:
        world = self.world
        while isinstance(request, WatchRelease):
            status = ReleaseMonitor().poll(world.store, world.store.stacks.get("shop"), world.release, world.now)
            yield build_release_progress(world.store, world.release, status)
            if not world.release.is_running:
                return
            world.pass_time(2)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("V", raising=False)
    Path("compose.yaml").write_text(FILE)
    return Cluster("socket")


def deploy(cluster: Cluster, version: str, wait: WaitOptions = WaitOptions(), **options: Any) -> int:  # noqa: B008  # frozen
    """Deploy the file with `V` set by an env file, and return the exit code."""
    Path("prod.env").write_text(f"V={version}")
    try:
        deploy_stack(
            cluster,
            "shop",
            (),
            DeployOptions(resolve=ResolveImagePolicy.NEVER, env_files=("prod.env",), **options),
            wait,
        )
    except SystemExit as end:
        return int(end.code or 0)
    return 0


def test_failed_migration_names_the_job_and_the_next_commands(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert deploy(cluster, "1") == 0 and "shop_web: 1 of 1 running and stable" in capsys.readouterr().err
    cluster.world.broken.add("migrate:2")
    assert deploy(cluster.copy_with_message("checkout v2"), "2") == 1
    error, hint, summary = capsys.readouterr().err.splitlines()[-3:]
    assert error.startswith("error: shop_migrate failed") and summary.startswith("the command failed after ")
    assert "deploy again to retry shop_migrate" in hint and "`swarm stack rollback shop`" in hint
    releases.roll_back(cluster, "shop", None, False, WaitOptions())
    assert "restoring release 1" in capsys.readouterr().err

    releases.show_history(cluster, "shop", cluster.world.now)
    header, third, second, first = capsys.readouterr().out.splitlines()
    assert header.split() == ["RELEASE", "BY", "WHEN", "MESSAGE", "CHANGES", "RESULT"]
    assert "rollback to 1: migrate (image" in third and first.endswith("succeeded")
    assert "checkout v2" in second and "failed: shop_migrate failed" in second
    releases.show_history(evolve(cluster, format="json", filters=("result=failed",)), "shop", 0.0)
    assert [(entry["release"], entry["phase"]) for entry in json.loads(capsys.readouterr().out)] == [(2, "jobs")]


def test_automatic_rollback_is_reported_as_a_failure(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, "1")
    cluster.world.broken.add("web:2")
    assert deploy(cluster, "2", on_failure=FailurePolicy.ROLLBACK) == 1
    assert "the stack runs release 1 again" in capsys.readouterr().err


def test_detach_returns_once_the_services_exist(cluster: Cluster) -> None:
    assert deploy(cluster, "1", WaitOptions(detach=True)) == 0
    assert len(cluster.world.store.services()) == 2 and cluster.world.release.is_running


def test_plan_lists_every_problem_and_fails(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    Path("compose.yaml").write_text(
        "services: {a: {image: a, secrets: [x], networks: [y]}}\nsecrets: {x: {external: true}}\nnetworks: {y: {external: true}}"
    )
    assert deploy(cluster, "1", plan=True) == 1 and capsys.readouterr().err.count("error: ") == 2


def test_env_files_replace_dotenv_and_yield_to_the_environment(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("compose.yaml").write_text("services: {a: {image: a, command: 'x ${A:-no} $B $C $D'}}")
    Path(".env").write_text("A=dotenv")
    Path("one.env").write_text("B=one\nC=one\nD=one")
    Path("two.env").write_text("C=two-$B\nD=two")
    monkeypatch.setenv("D", "shell")
    stack.print_config(cluster, (), ("one.env", "two.env"))
    assert "x no one two-one shell" in capsys.readouterr().out
    with pytest.raises(SystemExit, match="2"):
        stack.print_config(cluster, (), ("absent.env",))
    assert "--env-file absent.env" in capsys.readouterr().err


def test_detach_says_when_no_service_has_been_changed(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert deploy(cluster, "1") == 0
    assert deploy(cluster, "2", WaitOptions(detach=True)) == 0
    assert "release 2 of shop has changed no service yet: fetching" in capsys.readouterr().err


class HangingCluster(Cluster):
    """A cluster whose jobs print a line and never end. Each wait times out after half a minute."""

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Iterator[Any]:
        if isinstance(request, FollowLogs):
            assert self.world.task(request.who).is_up
            yield SimpleNamespace(line=SimpleNamespace(data=b"waiting for lock"), task_name="job", node_name="a")
            return
        for progress in islice(super().stream(request), 15):
            yield progress
            idle()
        raise SwarmError(ErrorCode.PRECONDITION if timeout_s is None else ErrorCode.TIMEOUT, "the wait is over")


@pytest.mark.parametrize("command", ["rollback", "deploy with a timeout", "long deploy"])
def test_hanging_migration_shows_its_output_and_the_way_out(
    command: str, cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, "1")
    cluster.world.lasting = True
    hanging = HangingCluster("socket", world=cluster.world)
    if command == "long deploy":
        monkeypatch.setattr(releases, "JOB_QUIET_PERIOD_S", 0.0)
    wait = WaitOptions(timeout_s=0.0) if command == "deploy with a timeout" else WaitOptions()
    assert deploy(hanging, "2", wait) != 0
    if command == "rollback":
        assert "svc rm" not in capsys.readouterr().err  # a migration may take a moment
        with pytest.raises(SystemExit):
            releases.roll_back(hanging, "shop", None, False, wait)
    said = capsys.readouterr().err
    assert said.count("job@a | waiting for lock") == said.count("`swarm svc rm shop_migrate`") == 1


def test_ctrl_c_prints_no_summary(
    cluster: Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_args: object, **_options: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(Cluster, "stream", interrupt)
    assert deploy(cluster, "1") == 3
    assert capsys.readouterr().err.splitlines()[-1].startswith("no longer waiting: release 1 of shop continues")
