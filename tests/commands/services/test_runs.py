"""What commands say where there are no runs or no tasks to show."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.common.context import Context, ExitCode
from swarm.commands.common.progress import Wait
from swarm.commands.services import cron_runs, services
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.wire.messages.control import CreateService, GetService, ServiceView, ServiceWritten

WEB = Service(ServiceId("s"), spec=ServiceSpec("web", TaskSpec(ProcessSpec(("sleep",)))))


class Daemon(Context):
    """Knows a service that is no job, and plans no task for a new one."""

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, CreateService):
            return ServiceWritten(Service(ServiceId("new"), spec=request.spec))
        return ServiceView(WEB, 1, 1) if isinstance(request, GetService) else ()


def test_a_service_that_is_no_job_has_no_runs(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as end:
        cron_runs.runs(Daemon("unused"), "web")
    said = capsys.readouterr()
    assert (end.value.code, said.out) == (ExitCode.FAILED, "")
    assert "web is no job" in said.err and "swarm svc ps web" in said.err


@pytest.mark.parametrize(
    ("flags", "when"),
    [
        ({"schedule": "0 3 * * *"}, "its tasks would start by its schedule: 0 3 * * * (UTC)"),
        ({"replicas": 0}, "no task would start"),
    ],
)
def test_the_plan_of_a_new_service_without_tasks_says_that_it_is_created(
    flags: dict[str, Any], when: str, capsys: pytest.CaptureFixture[str]
) -> None:
    services.create(Daemon("unused"), {"name": "backup", **flags}, ["true"], True, Wait())
    assert capsys.readouterr().out == f"backup would be created; {when}\n"
