"""Reads from an engine's answers when an image last got a name, which a deploy compares with its releases. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any


def build_tag_event_query(until: float) -> dict[str, str]:
    """Return the query for the engine's recent events that name an image. `until` is the present time on its clock."""
    selection = {"type": ["image"], "event": ["tag", "load"]}
    return {"filters": json.dumps(selection), "since": "1", "until": f"{until:.9f}"}


def find_tag_time(description: Mapping[str, Any], events: Iterable[Mapping[str, Any]] = ()) -> float:
    """Return the time on the engine's clock at which an image was last built, tagged or loaded, or 0 if it is unknown.

    The image's description lacks two cases, which only the engine's last few hundred events show: a load into the legacy
    store, and a tag that already pointed to the image in the containerd store.
    """
    text = (description.get("Metadata") or {}).get("LastTagTime")
    recorded = datetime.fromisoformat(text).timestamp() if text else 0.0
    recent = [int(it.get("timeNano", 0)) / 1e9 for it in events if it.get("Actor", {}).get("ID") == description["Id"]]
    return max(0.0, recorded, *recent)
