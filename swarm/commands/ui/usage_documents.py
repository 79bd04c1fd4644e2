"""Builds the JSON objects for the page's usage columns and charts. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from swarm.model.usage import MissingReason, NodeUsage, TaskUsage, UsageHistory, UsageSeries
from swarm.plan.cluster_events import ClusterEvent, EventAction, EventSubject

NO_HISTORY_NOTE = (
    "The leader runs an older version, which keeps no history. The charts begin when this page was opened."
)
MISSING_NAMES_SHOWN_MAX = 5

_MISSING_REASON_TEXTS = {MissingReason.OLDER: " (older version)", MissingReason.NO_REPLY: " (no reply)"}


def build_task_usage_document(usage: TaskUsage) -> dict[str, Any]:
    return {"id": usage.task_id, "cpus": usage.cpus, "memory_bytes": usage.memory_bytes}


def build_machine_document(usage: NodeUsage) -> dict[str, Any]:
    """Return the usage and the capacity of a node. Only its fullest disk is included."""
    machine = usage.machine
    document = {
        "id": usage.node_id,
        "cpus": machine.cpus,
        "cpu_capacity": machine.cpu_capacity,
        "memory_bytes": machine.memory_bytes,
        "memory_capacity_bytes": machine.memory_capacity_bytes,
    }
    if machine.disks:
        disk = machine.disks[0]
        document |= {"disk_bytes": disk.size_bytes - disk.free_bytes, "disk_capacity_bytes": disk.size_bytes}
    return document


def build_series_document(history: UsageHistory, series: Sequence[UsageSeries]) -> dict[str, Any]:
    """Return the samples of `series`, which has at most one entry, and a note if the history of some nodes is missing."""
    first_at = history.start + history.step_s / 2  # a sample stands for the middle of its step
    samples = [
        {"at": first_at + index * history.step_s, "cpus": round(cpus or 0.0, 4), "memory_bytes": memory_bytes}
        for it in series[:1]
        for index, (cpus, memory_bytes) in enumerate(zip(it.cpus, it.memory_bytes, strict=True))
        if memory_bytes is not None
    ]
    missing = [it.name + _MISSING_REASON_TEXTS.get(it.reason, "") for it in history.missing_nodes]
    names = ", ".join(missing[:MISSING_NAMES_SHOWN_MAX]) + (" and others" if missing[MISSING_NAMES_SHOWN_MAX:] else "")
    return {"samples": samples, "step_s": history.step_s, "note": names and f"The history kept on {names} is missing."}


def build_failure_marks(events: Iterable[ClusterEvent], service_name: str) -> list[dict[str, Any]]:
    """Return a mark for each failure of a service's tasks."""
    return [
        {"id": event.id, "at": event.at, "kind": "failure", "text": f"{event.name}: {event.text}"}
        for event in events
        if (event.subject, event.action) == (EventSubject.TASK, EventAction.FAIL)
        and event.attributes.get("service") == service_name
        and "oneOff" not in event.attributes
    ]
