"""Times as people type them after --since, --from and --until."""

from __future__ import annotations

from datetime import datetime

import pytest

from swarm.commands.diagnostics.events import instant_of, span_of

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
def test_a_time_of_day_is_the_latest_one(text: str, meant: str) -> None:
    assert instant_of("--from", text, NOW) == datetime.fromisoformat(meant).timestamp()


@pytest.mark.parametrize("text", ["24:00", "3:7", "night"])
def test_what_is_no_time_is_refused_with_the_forms(text: str) -> None:
    with pytest.raises(ValueError, match=r"--from: .* as in 03:00"):
        instant_of("--from", text, NOW)


def test_a_span_that_has_begun_ends_today() -> None:
    since, until = span_of("--from", "09:00", "10:00", NOW)
    assert (since, until) == (NOW - 1800, NOW + 1800)
    assert span_of("--from", "23:00", "01:00", NOW) == (NOW - 10.5 * 3600, NOW - 8.5 * 3600)
