"""Tests for the cron schedule flags."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.commands.services.cron import apply_schedule_flags, format_schedule
from swarm.commands.services.spec import build_new_spec
from swarm.commands.tables import format_status
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.specs import CronSchedule, OverlapPolicy, ProcessSpec, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.wire.messages.control import ServiceView

NIGHTLY = CronSchedule("0 3 * * *", "Europe/Berlin", OverlapPolicy.QUEUE, 600.0)


def test_a_schedule_makes_a_job() -> None:
    flags = {"name": "backup", "schedule": "0 3 * * *", "time_zone": "Europe/Berlin", "schedule_overlap": "Queue"}
    spec = build_new_spec({**flags, "schedule_deadline": "10m"}, ["true"])
    assert (spec.mode, spec.schedule) == (ReplicatedJob(), NIGHTLY)
    assert format_schedule(spec.schedule) == "0 3 * * * (Europe/Berlin, overlap queue, at most 600 s late)"


@pytest.mark.parametrize(
    ("flags", "changed"),
    [
        ({}, NIGHTLY),
        ({"schedule": "@daily"}, evolve(NIGHTLY, times="@daily")),
        ({"schedule": "none"}, None),
        ({"time_zone": "UTC"}, evolve(NIGHTLY, time_zone="UTC")),
        ({"schedule_deadline": "default"}, evolve(NIGHTLY, deadline_s=None)),
        ({"schedule_pause": True}, evolve(NIGHTLY, is_paused=True)),
        ({"schedule_resume": True}, NIGHTLY),
    ],
)
def test_update_changes_only_the_given_schedule_settings(flags: dict[str, Any], changed: CronSchedule | None) -> None:
    assert apply_schedule_flags(flags, NIGHTLY) == changed
    assert apply_schedule_flags({"schedule_resume": True}, evolve(NIGHTLY, is_paused=True)) == NIGHTLY


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        ({"time_zone": "UTC"}, "--time-zone requires a schedule"),
        ({"schedule": "@daily", "schedule_overlap": "both"}, "skip, queue, replace, allow"),
        ({"schedule": "@daily", "schedule_deadline": "soon"}, "--schedule-deadline: "),
        ({"schedule": "@daily", "schedule_pause": True, "schedule_resume": True}, "are mutually exclusive"),
    ],
)
def test_invalid_schedule_flags_are_rejected(flags: dict[str, Any], says: str) -> None:
    with pytest.raises(ValueError, match=says):
        apply_schedule_flags(flags, None)


@pytest.mark.parametrize("prefix", ["CRON_TZ", "TZ"])
def test_time_zone_prefix_sets_the_time_zone(prefix: str) -> None:
    flags = {"schedule": f"{prefix}=Europe/Oslo 30 4 * * *"}
    assert apply_schedule_flags(flags, None) == CronSchedule("30 4 * * *", "Europe/Oslo")
    with pytest.raises(ValueError, match="different time zones"):
        apply_schedule_flags({**flags, "time_zone": "UTC"}, None)


@pytest.mark.parametrize(
    ("run", "status"),
    [
        (JobRun(1, RunState.FAILED, exit_code=1), "failed: run 1, exit code 1"),
        (
            JobRun(2, RunState.FAILED, note="exceeded the time limit of 1h"),
            "failed: run 2, exceeded the time limit of 1h",
        ),
        (JobRun(1), "0/1 running (0/1 completed)"),
    ],
)
def test_status_of_a_failed_job_does_not_say_running(run: JobRun, status: str) -> None:
    job = Service(ServiceId("s"), ServiceSpec("job", TaskSpec(ProcessSpec(("true",))), ReplicatedJob()), runs=(run,))
    assert format_status(ServiceView(job, 0, 1)) == status
