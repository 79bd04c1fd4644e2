"""Formats timestamps for the Docker API: RFC 3339 with nanoseconds, in UTC. Pure."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from swarm.model.ids import Instant

ZERO_TIME = "0001-01-01T00:00:00Z"
"""Go's zero time, which stands for an unset timestamp. Clients reject an empty string."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_TIMESTAMP_MAX_S = 253402300799
"""The Unix time of the last second of the year 9999."""


def format_api_timestamp(time: Instant) -> str:
    """Format a time like `2026-12-23T12:37:32.555436000Z`, always with nine fractional digits."""
    if not 0 < time <= _TIMESTAMP_MAX_S:
        return ZERO_TIME
    seconds, rest = divmod(to_unix_nanoseconds(time), 1_000_000_000)
    timestamp = _EPOCH + timedelta(seconds=seconds)
    return f"{timestamp:%Y-%m-%dT%H:%M:%S}.{rest:09}Z"


def render_object_meta(id: str, version: int, created_at: Instant, updated_at: Instant) -> dict[str, Any]:
    """Return the ID, version and timestamp fields that every cluster object has."""
    return {
        "ID": id,
        "Version": {"Index": version},
        "CreatedAt": format_api_timestamp(created_at),
        "UpdatedAt": format_api_timestamp(updated_at),
    }


def to_unix_nanoseconds(time: Instant) -> int:
    """Convert a time to nanoseconds since the Unix epoch. The result is rounded to microseconds, which is the precision
    of a float timestamp.
    """
    return int(time) * 1_000_000_000 + round((time - int(time)) * 1_000_000) * 1000
