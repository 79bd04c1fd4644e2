"""Refuses oversized requests of Docker's API before they are parsed or converted. Pure.

Converting one mount takes some 80 us, so a body of a few megabytes could hold the event loop for many seconds before the
limits of `model/rules/limits.py` see the spec.
"""

from __future__ import annotations

from swarm.model.rules.limits import ENTRIES_MAX, MOUNTS_MAX, PORTS_MAX, STRINGS_MAX
from swarm.model.text.quote import brief
from swarm.runtime.errors import ErrorCode, SwarmError

SEPARATORS_MAX = 120_000
"""The maximum number of commas and opening brackets in a body, even inside strings. It bounds the JSON values."""
OBJECTS_MAX = MOUNTS_MAX
"""The maximum number of objects in a list other than the ports."""


def has_too_many_values(body: bytes) -> bool:
    """Return whether a JSON text may take too long to parse."""
    return sum(map(body.count, (b",", b"[", b"{"))) > SEPARATORS_MAX


def check_service_size(body: object) -> None:
    """Raise INVALID if the JSON of a service has longer lists or maps than a spec may have."""
    pending: list[tuple[str, object]] = [("the body", body)]
    list_entries = 0
    while pending:
        key, value = pending.pop()
        if isinstance(value, dict):
            _check_count(key, len(value), ENTRIES_MAX)
            pending += [(name, item) for name, item in value.items() if isinstance(item, dict | list)]
        elif isinstance(value, list):
            _check_count(key, len(value), ENTRIES_MAX)
            list_entries += len(value)
            _check_count("the service", list_entries, STRINGS_MAX + PORTS_MAX + MOUNTS_MAX)
            # A converter reads null as an empty object, so only strings are known to be cheap.
            objects = [(key, item) for item in value if not isinstance(item, str)]
            _check_count(key, len(objects), PORTS_MAX if key.lower() == "ports" else OBJECTS_MAX)
            pending += objects


def _check_count(what: str, count: int, most: int) -> None:
    if count > most:
        name = brief(what).encode(errors="backslashreplace").decode()
        raise SwarmError(ErrorCode.INVALID, f"{name} has {count} entries; {most} are allowed")
