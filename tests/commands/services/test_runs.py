"""Tests for command output when there are no job runs or tasks to show."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
from attrs import evolve

from swarm.commands.common.context import Context, ExitCode
from swarm.commands.common.progress import WaitOptions
from swarm.commands.services import cron_runs
from swarm.commands.services.create import create_service
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import ServiceId, TaskId
from swarm.model.objects import Service
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.wire.messages.control import CreateService, GetService, ServiceView, ServiceWriteResult

WEB = Service(ServiceId("s"), spec=ServiceSpec("web", TaskSpec(ProcessSpec(("sleep",)))))


class Daemon(Context):
    """A fake daemon that has one service, which is not a job, and plans no tasks for a new service."""

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, CreateService):
            return ServiceWriteResult(Service(ServiceId("new"), spec=request.spec))
        return ServiceView(WEB, 1, 1) if isinstance(request, GetService) else ()


def test_listing_runs_of_a_non_job_service_fails(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as end:
        cron_runs.list_runs(Daemon("unused"), "web")
    said = capsys.readouterr()
    assert (end.value.code, said.out) == (ExitCode.FAILED, "")
    assert "web is not a job" in said.err and "swarm svc ps web" in said.err


@pytest.mark.parametrize(
    ("flags", "when"),
    [
        ({"schedule": "0 3 * * *"}, "tasks would start on the service's schedule: 0 3 * * * (UTC)"),
        ({"replicas": 0}, "no task would start"),
    ],
)
def test_dry_run_of_service_without_tasks_says_it_would_be_created(
    flags: dict[str, Any], when: str, capsys: pytest.CaptureFixture[str]
) -> None:
    create_service(Daemon("unused"), {"name": "backup", **flags}, ["true"], True, WaitOptions())
    assert capsys.readouterr().out == f"backup would be created; {when}\n"


def test_run_filter_accepts_tasks_that_the_run_gets_later(capsys: pytest.CaptureFixture[str]) -> None:
    job, iterations = evolve(WEB, runs=(JobRun(1, RunState.FAILED), JobRun(3))), {"old": 1}

    def ask(request: object) -> object:
        tasks = [SimpleNamespace(task=SimpleNamespace(id=id, job_iteration=value)) for id, value in iterations.items()]
        return ServiceView(job, 0, 0) if isinstance(request, GetService) else tasks

    context = cast("Context", SimpleNamespace(ask=ask))
    is_in_run = cron_runs.RunFilter(context, "web", 3).admit
    iterations.update(retry=2, later=3)
    assert [is_in_run(TaskId(id)) for id in iterations] == [False, True, False]
    kept = cron_runs.RunFilter(context, "web", 1)
    assert kept.is_forgotten and kept.admit(TaskId("deleted"))
    kept.require_output()
    with pytest.raises(SystemExit):
        cron_runs.RunFilter(context, "web", 1).require_output()
    assert "swarm events --since" in capsys.readouterr().err
