"""Tests that each failure of a route appears in the waiting commands, `svc why`, `route ls` and `doctor`."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

import pytest
from attrs import evolve, frozen

from swarm.actors.control.services.why import explain_service_tasks
from swarm.actors.control.user_replies import filter_reply
from swarm.actors.control.views import build_service_view
from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.diagnostics.doctor import run_doctor
from swarm.commands.ingress.routes import list_routes
from swarm.commands.services import services
from swarm.commands.services.details import explain_service
from swarm.commands.stacks.releases import wait_for_deploy
from swarm.model.labels import STACK_LABEL
from swarm.model.reports.progress import ServiceProgress
from swarm.model.users import User
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import (
    ExplainService,
    GetService,
    ListNodes,
    RollbackService,
    ServiceWriteResult,
    WatchService,
)
from swarm.wire.messages.doctor import ExaminationProgress, ExamineCluster
from swarm.wire.messages.losses import PreviewServiceRollback
from swarm.wire.messages.routes import ListRoutes, WatchRoutes
from swarm.wire.messages.stacks import DeployResult
from tests.plan.ingress.route_failures import FAILURES, HOST, RouteFailure, RouteWorld


@frozen(kw_only=True)
class WorldContext(Context):
    """A context whose requests are answered from a `RouteWorld`, as a viewer would see them. Services have converged."""

    world: RouteWorld
    socket: str = ""
    on_rollback: Callable[[], None] = lambda: None

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        world = self.world
        if isinstance(request, RollbackService):
            self.on_rollback()
        shop = world.service("shop")
        replies = {
            GetService: build_service_view(world.store, shop),
            ListRoutes: tuple(world.list_routes()),
            ExplainService: evolve(
                explain_service_tasks(world.store, shop, world.now), routes=tuple(world.list_routes(shop))
            ),
            ListNodes: (),
            PreviewServiceRollback: (),
            RollbackService: ServiceWriteResult(build_service_view(world.store, shop).service),
        }
        if type(request) not in replies:
            raise SwarmError(ErrorCode.UNAVAILABLE, "this world has no daemon")
        return filter_reply(User("viewer"), request, replies[type(request)])

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Iterator[Any]:
        match request:
            case WatchService():
                yield ServiceProgress(request.id, "replicated", 1, 1, converged=True, text="1 of 1 running")
            case ExamineCluster():
                yield ExaminationProgress(2, 2, tuple(self.world.list_findings()), is_done=True)
            case WatchRoutes():
                for progress in islice(self.world.watch_routes(request.patience_s), None if timeout_s is None else 10):
                    yield filter_reply(User("viewer"), request, progress)
                raise SwarmError(ErrorCode.TIMEOUT, "timed out")


def get_exit_code(command: Callable[[], None]) -> object:
    try:
        command()
    except SystemExit as end:
        return end.code
    return 0


def roll_back(world: RouteWorld, wait: WaitOptions, format: str = "table") -> object:
    return get_exit_code(lambda: services.rollback(WorldContext(world=world, format=format), "shop", None, wait))


@pytest.mark.parametrize("failure", FAILURES, ids=lambda failure: failure.name)
def test_failure_appears_in_all_four_places(failure: RouteFailure, capsys: pytest.CaptureFixture[str]) -> None:
    world = failure.build_world()
    context = WorldContext(world=world)
    list_routes(context, world.now)
    out, err = capsys.readouterr()
    assert failure.state in out and failure.message in err
    explain_service(context, "shop")
    assert failure.message in capsys.readouterr().out
    assert get_exit_code(lambda: run_doctor(context, "", False)) == (0 if failure.is_suggestion else 1)
    assert failure.message in capsys.readouterr().out
    assert roll_back(world, WaitOptions(quiet=True)) == failure.exit_code
    assert failure.message in capsys.readouterr().err


def test_wait_ends_with_the_address_and_keeps_stdout_for_the_result(capsys: pytest.CaptureFixture[str]) -> None:
    assert roll_back(RouteWorld(), WaitOptions(), "json") == 0
    out, err = capsys.readouterr()
    assert json.loads(out)["spec"]["name"] == "shop"
    assert f"waiting: the certificate of {HOST} is being ordered" in err
    assert "terms of service" in err and err.endswith(f"\nhttps://{HOST}\n")


def test_timeout_fails_for_a_route_but_not_for_its_certificate(capsys: pytest.CaptureFixture[str]) -> None:
    world = RouteWorld()
    assert roll_back(world, WaitOptions(timeout_s=0)) == 0
    world.close_ports()
    assert roll_back(world, WaitOptions(timeout_s=0)) == 3
    assert "not converged after 0 s: shop.1 accepts no connections at port 8000" in capsys.readouterr().err


def test_rollback_waits_for_the_removal_of_the_last_route(capsys: pytest.CaptureFixture[str]) -> None:
    world = RouteWorld()
    world.unconfirmed.append("w2")
    context = WorldContext(world=world, on_rollback=world.change_routes)
    assert get_exit_code(lambda: services.rollback(context, "shop", None, WaitOptions())) == 1
    assert f"w2 has not applied the latest change to {HOST}" in capsys.readouterr().err


def test_detached_command_names_the_terms_without_waiting(capsys: pytest.CaptureFixture[str]) -> None:
    world = RouteWorld()
    world.close_ports()
    start = world.now
    assert (roll_back(world, WaitOptions(detach=True)), world.now) == (0, start)
    (line,) = capsys.readouterr().err.splitlines()
    assert "terms of service" in line


def test_unchanged_redeploy_reports_only_the_routes_of_its_stack(capsys: pytest.CaptureFixture[str]) -> None:
    world = RouteWorld()
    world.declare(evolve(world.service("shop").spec, labels={STACK_LABEL: "store"}))
    world.pass_time(120)
    world.close_ports()
    context, before = WorldContext(world=world), [world.service("shop")]
    assert get_exit_code(lambda: wait_for_deploy(context, "other", DeployResult(), before, WaitOptions())) == 0
    assert get_exit_code(lambda: wait_for_deploy(context, "store", DeployResult(), before, WaitOptions())) == 1
    assert "terms of service" not in capsys.readouterr().err


def test_route_list_formats_and_filters(capsys: pytest.CaptureFixture[str]) -> None:
    world = RouteWorld()
    world.issue_certificate(days_left=89.5)
    world.describe_nodes("w2", proxy_error="\x1b[2Jboom")
    list_routes(WorldContext(world=world), world.now)
    out, err = capsys.readouterr()
    columns = "HOST PATH SERVICE CERTIFICATE STATE OPTIONS"
    assert out.split() == f"{columns} {HOST} / shop:8000 valid, 89 days left degraded".split()
    assert "boom" in err and "\x1b" not in err
    list_routes(WorldContext(world=world, filters=("state=active",)), world.now)
    assert "boom" not in "".join(capsys.readouterr())
    list_routes(WorldContext(world=world, format="json"), world.now)
    (route,) = json.loads(capsys.readouterr().out)
    assert (route["url"], route["problems"][0]["node"]) == (f"https://{HOST}", "w2")
