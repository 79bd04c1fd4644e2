"""Tests the default start period, and what a task's status says about failed probes."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.docker.inspection import assess_start
from swarm.model.health import (
    PROBE_OUTPUT_LENGTH_MAX,
    PROBE_REPORT_INTERVAL_S,
    FailedProbe,
    ProbeStage,
    format_probe_output,
)
from swarm.model.ids import Instant
from swarm.model.objects import TaskAddress, TaskStatus
from swarm.model.states import TaskState
from swarm.plan.nodes.task_step import advance_status, mark_failed, mark_probe_failed


@given(st.text(max_size=400))
def test_output_is_one_short_printable_line(output: str) -> None:
    line = format_probe_output(output)
    assert line.isprintable() and len(line) <= PROBE_OUTPUT_LENGTH_MAX


def test_long_output_keeps_the_error_at_its_end() -> None:
    assert format_probe_output("% Total\r" * 100 + "\x1b[31mrefused\n").endswith("\\x1b[31mrefused")


def inspect(probed_at_s: float, streak: int, start_period_s: int = 0) -> dict[str, Any]:
    """Return a container whose last probe failed `probed_at_s` seconds after its start."""
    started, probed = (datetime.fromtimestamp(1000 + offset_s, UTC).isoformat() for offset_s in (0, probed_at_s))
    log = [{"Start": probed, "End": probed, "ExitCode": 1, "Output": "refused"}] * 3
    health = {"Status": "unhealthy" if streak >= 3 else "starting", "FailingStreak": streak, "Log": log}
    check = {"Test": ["CMD", "check"], "StartPeriod": start_period_s * 10**9}
    return {"Config": {"Healthcheck": check}, "State": {"StartedAt": started, "Health": health}}


@pytest.mark.parametrize(
    ("found", "default_s", "stage"),
    [
        (inspect(10, 1), 300, ProbeStage.EARLY),
        (inspect(299, 50), 300, ProbeStage.OVERDUE),
        (inspect(300, 50), 300, ProbeStage.TIMED_OUT),
        (inspect(900, 2), 300, ProbeStage.EARLY),  # the retries last longer than the default period
        (inspect(20, 3), 0, ProbeStage.FAILED),
        (inspect(900, 0, start_period_s=3600), 300, ProbeStage.EARLY),
        (inspect(15, 1, start_period_s=10), 300, ProbeStage.OVERDUE),
        (inspect(25, 3, start_period_s=10), 300, ProbeStage.FAILED),
        (inspect(-5, 0), 300, None),  # a probe of the container's previous run
    ],
)
def test_stage_of_a_starting_container(found: dict[str, Any], default_s: float, stage: ProbeStage | None) -> None:
    probe = assess_start(found, default_s)
    assert (probe and probe.stage) is stage


def test_changing_output_is_recorded_now_and_then_and_ends_with_the_start() -> None:
    addresses, soon, later = (TaskAddress("net", "10.0.0.2"),), Instant(101), Instant(100 + PROBE_REPORT_INTERVAL_S)
    status = mark_probe_failed(TaskStatus(TaskState.STARTING, Instant(99)), FailedProbe("a"), addresses, Instant(100))
    assert status.failed_probe == FailedProbe("a")
    assert mark_probe_failed(status, FailedProbe("b"), addresses, soon) is status
    assert mark_probe_failed(status, FailedProbe("a"), addresses, later) is status
    for probe, now in ((FailedProbe("b"), later), (FailedProbe("a", ProbeStage.OVERDUE), soon)):
        assert mark_probe_failed(status, probe, addresses, now).failed_probe == probe
    for ended in (advance_status(status, TaskState.RUNNING, later), mark_failed(status, "crashed", later)):
        assert ended.failed_probe is None and not ended.starting_addresses
        assert mark_probe_failed(ended, FailedProbe("late"), addresses, later) is ended


@pytest.mark.parametrize("stage", [ProbeStage.EARLY, ProbeStage.OVERDUE])
def test_running_task_remembers_a_slow_start(stage: ProbeStage) -> None:
    status = mark_probe_failed(TaskStatus(TaskState.STARTING), FailedProbe("a", stage), (), Instant(100))
    assert advance_status(status, TaskState.RUNNING, Instant(200)).is_slow_start is (stage is ProbeStage.OVERDUE)
