"""Tests which failed health probes count against a container, and which against a slow engine."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.executors.docker.inspection import is_unhealthy


def make_probe(exit_code: int, seconds: int, output: str = "") -> dict[str, Any]:
    start, end = "2026-01-01T00:00:00.123456789Z", f"2026-01-01T00:00:{seconds:02}.223456789Z"
    return {"ExitCode": exit_code, "Output": output, "Start": start, "End": end}


FAILED = make_probe(1, 0)
HUNG = make_probe(-1, 5, "Health check exceeded timeout (5s)")
STALLED = make_probe(-1, 45, "Health check exceeded timeout (5s)")
NOT_STARTED = make_probe(-1, 5, "timed out starting health check for container 3c87")


@pytest.mark.parametrize(
    ("streak", "expected"),
    [
        ([FAILED, FAILED], True),
        ([HUNG, HUNG], True),
        ([STALLED, STALLED], False),
        ([NOT_STARTED] * 6, False),
        ([FAILED, STALLED], False),
        ([FAILED, STALLED, FAILED], True),
        ([NOT_STARTED] * 7, True),
    ],
)
def test_probes_that_the_engine_delayed_count_only_if_that_lasts(streak: list[dict[str, Any]], expected: bool) -> None:
    health = {"Status": "unhealthy", "FailingStreak": len(streak), "Log": streak[-5:]}
    found = {"Config": {"Healthcheck": {"Timeout": 5 * 10**9, "Retries": 2}}, "State": {"Health": health}}
    assert is_unhealthy(found) is expected
