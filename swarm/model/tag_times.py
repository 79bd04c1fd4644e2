"""Works out from an engine's replies when an image was last tagged. A deploy uses that time to detect leftovers. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any


def build_tag_event_query(until: float) -> dict[str, str]:
    """Return the query for the engine's recent `tag` and `load` events. `until` is the current time on its clock."""
    selection = {"type": ["image"], "event": ["tag", "load"]}
    return {"filters": json.dumps(selection), "since": "1", "until": f"{until:.9f}"}


def find_tag_time(description: Mapping[str, Any], events: Iterable[Mapping[str, Any]] = ()) -> float:
    """Return the time on the engine's clock at which an image was last built, tagged or loaded, or 0 if it is unknown.

    `LastTagTime` in the image's description misses two cases: loading an image into the legacy store, and repeating an
    existing tag in the containerd store. Only `events` shows those, and the engine keeps just a few hundred events.
    """
    text = (description.get("Metadata") or {}).get("LastTagTime")
    recorded = datetime.fromisoformat(text).timestamp() if text else 0.0
    recent = [int(it.get("timeNano", 0)) / 1e9 for it in events if it.get("Actor", {}).get("ID") == description["Id"]]
    return max(0.0, recorded, *recent)
