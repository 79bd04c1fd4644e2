"""Times as the API writes them: RFC 3339 with nanoseconds, in UTC. Pure."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from swarm.model.ids import Instant

NONE = "0001-01-01T00:00:00Z"
"""No time. Clients refuse an empty text."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_LAST_S = 253402300799
"""The end of the year 9999."""


def time_text(at: Instant) -> str:
    """`2026-12-23T12:37:32.555436000Z`, always with nine digits."""
    if not 0 < at <= _LAST_S:
        return NONE
    whole, rest = divmod(nanoseconds_of(at), 1_000_000_000)
    moment = _EPOCH + timedelta(seconds=whole)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{rest:09}Z"


def object_json(id: str, version: int, created_at: Instant, updated_at: Instant) -> dict[str, Any]:
    """The fields that every object of a cluster begins with."""
    return {
        "ID": id,
        "Version": {"Index": version},
        "CreatedAt": time_text(created_at),
        "UpdatedAt": time_text(updated_at),
    }


def nanoseconds_of(at: Instant) -> int:
    """Nanoseconds since 1970, with the precision of a float: some hundreds of them."""
    return int(at) * 1_000_000_000 + round((at - int(at)) * 1_000_000) * 1000
