"""Groups the answer of `svc why` for the page: tasks with the same explanation are named once. Pure."""

from __future__ import annotations

from typing import Any

from swarm.wire.messages.control import ServiceWhy, SlotWhy

NAMES_MAX = 5
"""Tasks that a group names. The others are counted."""
GROUPS_MAX = 50
"""Groups that are shown, those that wait first."""


def grouped(why: ServiceWhy) -> dict[str, Any]:
    """`notes` on the whole service, `groups` of tasks by explanation, and how many groups were left out."""
    groups: dict[tuple[object, ...], list[SlotWhy]] = {}
    for slot in why.slots:
        groups.setdefault((slot.placed, slot.text, slot.advice, slot.nodes), []).append(slot)
    ordered = sorted(groups.values(), key=lambda slots: (slots[0].placed, -len(slots)))
    return {
        "notes": why.notes,
        "groups": [
            {
                "is_placed": slots[0].placed,
                "names": [slot.task.name for slot in slots[:NAMES_MAX]],
                "more": max(0, len(slots) - NAMES_MAX),
                "text": slots[0].text,
                "advice": slots[0].advice,
                "nodes": slots[0].nodes,
            }
            for slots in ordered[:GROUPS_MAX]
        ],
        "left_out": max(0, len(ordered) - GROUPS_MAX),
    }
