"""Tests for the timestamp format that Docker API clients receive."""

from __future__ import annotations

import pytest

from swarm.docker_api.times import format_api_timestamp
from swarm.model.ids import Instant


@pytest.mark.parametrize(
    ("at", "text"),
    [
        (0.0, "0001-01-01T00:00:00Z"),
        (1_700_000_000.25, "2023-11-14T22:13:20.250000000Z"),
        (1_700_000_000.9999998, "2023-11-14T22:13:21.000000000Z"),
    ],
)
def test_timestamp_has_nine_fractional_digits_and_is_never_a_second_early(at: float, text: str) -> None:
    assert format_api_timestamp(Instant(at)) == text
