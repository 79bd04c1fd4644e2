"""Keeps a container from writing where a container of another system writes: two databases on one volume destroy it.

Other systems are Docker Swarm, Compose, `docker run` and other clusters. A container that came while its service ran
here already, such as a backup, is a guest and no obstacle. That is why it is not one to the next task either.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from shlex import quote
from typing import TYPE_CHECKING, Any, TypeAlias

from swarm.executors.base import TemporaryError, Workload
from swarm.executors.docker.config import LABEL_CLUSTER_ID, LABEL_NODE_ID, LABEL_SERVICE_ID, LABEL_SERVICE_NAME
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.inspection import CREATED, is_running
from swarm.executors.docker.removal import insisting
from swarm.model.labels import SHARED_DATA_LABEL
from swarm.model.specs import ContainerSpec
from swarm.model.volumes.mounts import is_data, is_written_data

if TYPE_CHECKING:
    from docker import APIClient

Found: TypeAlias = Mapping[str, Any]


def places(found: Found, devices: Mapping[str, str]) -> dict[str, str]:
    """Where a listed or inspected container writes: each path, and how people call it.

    `devices` are the paths behind volumes that have one, by volume.
    """
    written: dict[str, str] = {}
    for mount in found.get("Mounts") or ():
        name, source = mount.get("Name") or "", mount.get("Source") or ""
        if not mount.get("RW", True):
            continue
        if mount.get("Type") == "volume":
            written |= dict.fromkeys(filter(None, (name, source, devices.get(name, ""))), f"volume {name}")
        elif mount.get("Type") == "bind" and is_data(source):
            written[source] = source
    return written


def is_strange(labels: Mapping[str, str], cluster_id: str) -> bool:
    """Whether a container with these labels belongs to another system than the cluster."""
    return LABEL_NODE_ID not in labels or labels.get(LABEL_CLUSTER_ID, cluster_id) != cluster_id


def ran_beside(last: Found, other: Found) -> bool:
    """Whether a running container has run at the same time as `last`. Both are inspected.

    The engine keeps a container's last end when it starts it again, as after a boot.
    """
    mine, its = last["State"], other["State"]
    return is_running(dict(last)) or its["StartedAt"] < mine["FinishedAt"] or its["FinishedAt"] > mine["StartedAt"]


def who(listed: Found) -> tuple[str, str]:
    """The name of a listed container with its system, and the command that stops it. Labels may come from its image, so
    the command quotes them."""
    name, labels = str((listed.get("Names") or [listed["Id"]])[0]).lstrip("/"), listed.get("Labels") or {}
    if LABEL_SERVICE_NAME in labels:
        return f"{name} of another cluster", f"swarm svc scale {quote(labels[LABEL_SERVICE_NAME])}=0, in that cluster,"
    if service := labels.get("com.docker.swarm.service.name"):
        is_numbered, known = name.removeprefix(f"{service}.").partition(".")[0].isdecimal(), quote(service)
        return f"{name} of Docker Swarm", f"docker service {f'scale {known}=0' if is_numbered else f'rm {known}'}"
    if project := labels.get("com.docker.compose.project"):
        services = filter(None, [labels.get("com.docker.compose.service", "")])
        return f"{name} of Docker Compose", " ".join(
            map(quote, ["docker", "compose", "-p", project, "stop", *services])
        )
    return name, f"docker stop {name}"


async def refuse_second_writer(
    engine: Engine, workload: Workload, spec: ContainerSpec, container: str, cluster_id: str
) -> None:
    """Raise `TemporaryError` while a container of another system writes where the task's container would write."""
    if not any(map(is_written_data, spec.mounts)) or spec.labels.get(SHARED_DATA_LABEL, "false").lower() != "false":
        return
    find = partial(_other_writer, container=container, service_id=workload.service_id, cluster_id=cluster_id)
    with insisting():
        found = await engine.call(find, is_read=True)
    if found:
        raise TemporaryError(found)


def _other_writer(api: APIClient, container: str, service_id: str, cluster_id: str) -> str:
    """What is written to by whom, and what helps; empty if nobody else writes there. Blocks."""
    inspect: Callable[[str], dict[str, Any]] = api.inspect_container
    strangers = [one for one in api.containers() if is_strange(one.get("Labels") or {}, cluster_id)]
    if not any(places(one, {}) for one in strangers):
        return ""
    devices = _devices(api)
    mine = places(inspect(container), devices)
    earlier = api.containers(all=True, filters={"label": [f"{LABEL_SERVICE_ID}={service_id}"]})
    ran = [one for one in earlier if one["Id"] != container and one["State"] != CREATED]
    for other in strangers:
        shared = mine.keys() & places(other, devices).keys()
        if not shared:
            continue
        last = max(
            (one for one in ran if shared & places(one, devices).keys()), key=lambda it: it["Created"], default=None
        )
        if last is None or not ran_beside(inspect(last["Id"]), inspect(other["Id"])):
            name, stop = who(other)
            return (
                f"{name} writes to {mine[min(shared)]}: this task starts once that has ended (`{stop}`), "
                f"or with the container label {SHARED_DATA_LABEL}=true if both may write there"
            )
    return ""


def _devices(api: APIClient) -> dict[str, str]:
    """The path behind each volume that is a mount of one."""
    volumes = api.volumes().get("Volumes") or ()
    found = {one["Name"]: str((one.get("Options") or {}).get("device") or "") for one in volumes}
    return {name: device for name, device in found.items() if device.startswith("/")}
