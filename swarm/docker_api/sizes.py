"""Rejects oversized Docker API requests before they are parsed or converted. Pure.

Converting one mount takes about 80 microseconds, so a body of a few megabytes could block the event loop for many
seconds before the limits in `model/rules/limits.py` are applied to the spec.
"""

from __future__ import annotations

from swarm.model.rules.limits import LIST_ENTRIES_MAX, MOUNTS_MAX, PORTS_MAX, SPEC_STRING_ENTRIES_MAX
from swarm.model.text.quote import truncate_input
from swarm.runtime.errors import ErrorCode, SwarmError

JSON_SEPARATORS_MAX = 120_000
"""The maximum number of commas and opening brackets in a request body, including those inside strings. This count is an
upper bound on the number of JSON values.
"""
LIST_OBJECTS_MAX = MOUNTS_MAX
"""The maximum number of objects in any JSON list in a request, except the list of ports."""


def has_too_many_json_values(body: bytes) -> bool:
    """Return True if a JSON text has so many values that parsing it may take too long."""
    return sum(map(body.count, (b",", b"[", b"{"))) > JSON_SEPARATORS_MAX


def check_service_size(body: object) -> None:
    """Raise INVALID if any list or map in a service's JSON exceeds the size limits for a spec."""
    pending: list[tuple[str, object]] = [("the body", body)]
    list_entries = 0
    while pending:
        key, value = pending.pop()
        if isinstance(value, dict):
            _check_entry_count(key, len(value), LIST_ENTRIES_MAX)
            pending += [(name, item) for name, item in value.items() if isinstance(item, dict | list)]
        elif isinstance(value, list):
            _check_entry_count(key, len(value), LIST_ENTRIES_MAX)
            list_entries += len(value)
            _check_entry_count("the service", list_entries, SPEC_STRING_ENTRIES_MAX + PORTS_MAX + MOUNTS_MAX)
            # A converter reads null as an empty object, so only strings are known to be cheap.
            objects = [(key, item) for item in value if not isinstance(item, str)]
            _check_entry_count(key, len(objects), PORTS_MAX if key.lower() == "ports" else LIST_OBJECTS_MAX)
            pending += objects


def _check_entry_count(field_name: str, count: int, limit: int) -> None:
    if count > limit:
        name = truncate_input(field_name).encode(errors="backslashreplace").decode()
        raise SwarmError(ErrorCode.INVALID, f"{name} has {count} entries; at most {limit} are allowed")
