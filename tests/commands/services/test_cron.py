"""The flags of a schedule."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.commands.services.cron import schedule_text, with_schedule
from swarm.commands.services.spec import new_spec
from swarm.model.specs import Overlap, ReplicatedJob, Schedule

NIGHTLY = Schedule("0 3 * * *", "Europe/Berlin", Overlap.QUEUE, 600.0)


def test_a_schedule_makes_a_job() -> None:
    flags = {"name": "backup", "schedule": "0 3 * * *", "time_zone": "Europe/Berlin", "schedule_overlap": "Queue"}
    spec = new_spec({**flags, "schedule_deadline": "10m"}, ["true"])
    assert (spec.mode, spec.schedule) == (ReplicatedJob(), NIGHTLY)
    assert schedule_text(spec.schedule) == "0 3 * * * (Europe/Berlin, overlap queue, at most 600 s late)"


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
def test_an_update_changes_only_what_was_typed(flags: dict[str, Any], changed: Schedule | None) -> None:
    assert with_schedule(flags, NIGHTLY) == changed
    assert with_schedule({"schedule_resume": True}, evolve(NIGHTLY, is_paused=True)) == NIGHTLY


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        ({"time_zone": "UTC"}, "--time-zone goes with a schedule"),
        ({"schedule": "@daily", "schedule_overlap": "both"}, "skip, queue, replace, allow"),
        ({"schedule": "@daily", "schedule_deadline": "soon"}, "--schedule-deadline: "),
        ({"schedule": "@daily", "schedule_pause": True, "schedule_resume": True}, "exclude each other"),
    ],
)
def test_mistakes_are_told(flags: dict[str, Any], says: str) -> None:
    with pytest.raises(ValueError, match=says):
        with_schedule(flags, None)
