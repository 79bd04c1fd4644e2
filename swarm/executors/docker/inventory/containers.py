"""Reads the data directories of a task from the engine's description of its container. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from posixpath import normpath
from typing import Any

from swarm.executors.base import Workload
from swarm.executors.data_mounts import describe_data_mounts, find_parent_volume
from swarm.executors.docker.config import LABEL_NODE_ID, LABEL_SERVICE_ID, LABEL_STACK, LABEL_TASK_NAME
from swarm.executors.docker.inspection import CREATED_STATE, is_running
from swarm.executors.docker.task_volumes import list_anonymous_volumes, parse_inherited_volumes
from swarm.model.ids import NEVER, Instant, ServiceId, Slot
from swarm.model.labels import STACK_LABEL
from swarm.model.one_off import ONE_OFF_NAME_SUFFIX
from swarm.model.specs import Mount
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.volumes.ledger import LedgerEntry


def list_used_directories(container: Mapping[str, Any], workload: Workload | None) -> list[LedgerEntry]:
    """Return the directories in which a container may have data. Without a workload, only anonymous volumes are known."""
    if not container.get("Mounts"):
        return []
    volumes = map_volumes(container)
    entries = _describe_leftover(container) if workload is None else describe_data_mounts(workload, volumes)
    if container["State"]["Status"] != CREATED_STATE:
        return entries
    inherited = parse_inherited_volumes(container["Config"]["Labels"])
    return [entry for entry in entries if entry.volume in inherited]


def map_volumes(container: Mapping[str, Any]) -> dict[str, str]:
    """Return the engine's names of a container's volumes, by normalized mount point."""
    return {normpath(it["Destination"]): it["Name"] for it in container.get("Mounts") or () if it["Type"] == "volume"}


def parse_use_time(container: dict[str, Any]) -> Instant:
    """Return the time at which a running container started or an exited one ended, or `NEVER` if it did neither."""
    text = container["State"].get("StartedAt" if is_running(container) else "FinishedAt")
    return max(NEVER, Instant(datetime.fromisoformat(text).timestamp())) if text else NEVER


def measure_last_run_s(container: dict[str, Any]) -> float:
    """Return the duration of an exited container's last run, or 0 if it is running or has never run."""
    started = container["State"].get("StartedAt")
    started_at = datetime.fromisoformat(started).timestamp() if started else NEVER
    return parse_use_time(container) - started_at if started_at > NEVER else 0.0


def _describe_leftover(container: Mapping[str, Any]) -> list[LedgerEntry]:
    labels = container["Config"]["Labels"]
    service, _, slot = labels.get(LABEL_TASK_NAME, "").rpartition(".")[0].rpartition(".")
    if slot == ONE_OFF_NAME_SUFFIX:
        return []
    anonymous = list_anonymous_volumes(container)
    named = [
        Mount(mount["Destination"], mount["Name"])
        for mount in container["Mounts"]
        if mount["Type"] == "volume" and mount["Destination"] not in anonymous
    ]
    mounts = [
        DataMount(
            labels[LABEL_NODE_ID],
            DataMountKind.ANONYMOUS,
            name,
            service,
            Slot(int(slot) if slot.isdecimal() else 0),
            normpath(target),
            stack=labels.get(LABEL_STACK) or labels.get(STACK_LABEL, ""),
            service_id=ServiceId(labels.get(LABEL_SERVICE_ID, "")),
            parent_volume=find_parent_volume(target, named),
        )
        for target, name in anonymous.items()
    ]
    return [LedgerEntry(mount, mount.source) for mount in mounts]
