"""Tests for parsing the time arguments of `--since`, `--from` and `--until`."""

from __future__ import annotations

from datetime import datetime

import pytest

from swarm.commands.diagnostics.events import parse_instant, parse_time_range

NOW = datetime(2026, 1, 31, 9, 30).timestamp()


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("03:00", "2026-01-31T03:00"),
        ("3:00:15", "2026-01-31T03:00:15"),
        ("09:30", "2026-01-31T09:30"),
        ("23:10", "2026-01-30T23:10"),
        ("10m", "2026-01-31T09:20"),
        ("2026-01-02T03:04", "2026-01-02T03:04"),
    ],
)
def test_time_of_day_means_its_most_recent_occurrence(text: str, meant: str) -> None:
    assert parse_instant("--from", text, NOW) == datetime.fromisoformat(meant).timestamp()


@pytest.mark.parametrize("text", ["24:00", "3:7", "night"])
def test_invalid_time_error_lists_the_accepted_forms(text: str) -> None:
    with pytest.raises(ValueError, match=r"--from: .* as in 03:00"):
        parse_instant("--from", text, NOW)


def test_time_range_in_progress_ends_today() -> None:
    since, until = parse_time_range("--from", "09:00", "10:00", NOW)
    assert (since, until) == (NOW - 1800, NOW + 1800)
    assert parse_time_range("--from", "23:00", "01:00", NOW) == (NOW - 10.5 * 3600, NOW - 8.5 * 3600)
