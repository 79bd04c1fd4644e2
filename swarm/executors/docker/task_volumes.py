"""Passes anonymous volumes on to a slot's next task, and checks external ones.

The engine creates a volume for each mount without a source, and for each `VOLUME` of an image. It belongs to the
container, so an update would empty a database that keeps its files there. So a new container mounts the volumes of the
slot's last container on this engine, as Docker Compose does. The engine treats a volume that is mounted by name as a
named one, so a label lists those that must be removed with the last container.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from functools import partial
from posixpath import normpath
from typing import TYPE_CHECKING, Any

from attrs import evolve

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker.config import (
    LABEL_NODE_ID,
    LABEL_TASK_ID,
    LABEL_TASK_NAME,
    LABEL_VOLUMES,
    JsonObject,
    volumes_to_make,
)
from swarm.executors.docker.confinement import check_new_volume
from swarm.executors.docker.connection.engine import Engine
from swarm.model.specs import EXTERNAL, ContainerSpec, GlobalJob, Mount, ReplicatedJob
from swarm.model.states import MountType
from swarm.model.volumes.network_shares import LOGIN_KEYS, login_of, with_login
from swarm.ports.storage import disk

WITH_SUBPATHS = (1, 45)
"""The API from which on engines know subpaths. Older ones, and Podman, mount the whole volume and say nothing."""
_LOGIN = re.compile(rf"\b({'|'.join(sorted(LOGIN_KEYS))})=.*", re.IGNORECASE | re.DOTALL)
"""Matches from the first key of a login to the end, because a password may contain commas and blanks."""

if TYPE_CHECKING:
    from docker import APIClient


async def make_volumes(engine: Engine, spec: ContainerSpec, workload: Workload | None = None) -> None:
    """Create the volumes that the engine would not create correctly by itself.

    `workload` has the secrets with which shares log in. Raises `ExecutorError` when an external one is missing, or when one
    exists with other options.
    """
    if any(mount.subpath for mount in spec.mounts):
        version: str = await engine.call(lambda api: api.api_version, is_read=True)
        if tuple(map(int, version.split("."))) < WITH_SUBPATHS:
            raise ExecutorError(
                "this node's engine cannot mount a part of a volume: that takes Docker Engine 26 or newer"
            )
    for mount in spec.mounts:
        name = mount.source
        if mount.type is MountType.VOLUME and EXTERNAL in mount.options and await engine.find("volume", name) is None:
            raise ExecutorError(
                f"volume {name}, which is external, is not on this node; `docker volume create {name}` makes an empty one"
            )
    for mount in volumes_to_make(spec):
        if workload is not None and (login := login_of(mount, workload.spec.task.files)) is not None:
            content = disk.read_bytes(workload.path_of(login)).decode(errors="surrogateescape")
            try:
                mount = evolve(mount, driver_options=with_login(mount.driver_options, content))
            except ValueError as error:
                raise ExecutorError(f"secret {login.name} is not a valid login for a share: {error}") from None
        if workload is not None:
            check_new_volume(workload, mount.source, mount.driver, mount.driver_options)
        found = await engine.call(partial(_create_volume, mount=mount), failing_is_final=True)
        if problem := other_options(mount, found):
            raise ExecutorError(problem)


def _create_volume(api: APIClient, mount: Mount) -> Mapping[str, Any]:
    """Create a mount's volume. An existing one with that name is left as it is, and returned."""
    made: Mapping[str, Any] = api.create_volume(
        mount.source, mount.driver or "local", dict(mount.driver_options), dict(mount.labels)
    )
    return made


def other_options(mount: Mount, found: Mapping[str, Any]) -> str:
    """How an existing volume differs from what a mount asks for; empty if it does not. The engine would say nothing.

    A volume without options may have been made by hand with some: only one that has the mount's labels counts.
    """
    wanted, present = mount.driver_options, found.get("Options") or {}
    labels = found.get("Labels") or {}
    if wanted == present or not (wanted or (mount.labels and mount.labels.items() <= labels.items())):
        return ""
    return (
        f"volume {mount.source} exists on this node with {_options(present)}, and the service asks for {_options(wanted)}: "
        f"give it another name, or remove it with its data, `docker volume rm {mount.source}`"
    )


def _options(options: Mapping[str, str]) -> str:
    """The options as they are typed, without logins."""
    text = " ".join(_LOGIN.sub(r"\1=...", f"{name}={value}") for name, value in sorted(options.items()))
    return f"the options {text}" if text else "no options"


async def volumes_left(engine: Engine, workload: Workload, listed: Collection[Mapping[str, Any]]) -> dict[str, str]:
    """The anonymous volumes of the slot's last container, by mount point. `listed` are the service's on this engine.

    Each run of a job starts with empty ones.
    """
    if isinstance(workload.spec.mode, ReplicatedJob | GlobalJob):
        return {}
    last = predecessor(listed, workload)
    if last is None or not may_have_volumes(last):
        return {}
    found = await engine.find("container", last["Id"])
    return {} if found is None else anonymous_volumes(found)


def may_have_volumes(listed: Mapping[str, Any]) -> bool:
    """Whether a listed container may have volumes. Some engines do not list mounts."""
    mounts = listed.get("Mounts")
    return mounts is None or any(mount.get("Type") == "volume" for mount in mounts)


def predecessor(listed: Collection[Mapping[str, Any]], workload: Workload) -> Mapping[str, Any] | None:
    """The newest container of a task's slot, among the listed containers of its service.

    Containers that run for another node do not count, since a backup may be tried on the same engine as its cluster.
    """
    slot = workload.name.removesuffix(workload.task_id)
    found = [
        one
        for one in listed
        if one["Labels"].get(LABEL_TASK_NAME, "").startswith(slot)
        and one["Labels"].get(LABEL_TASK_ID) != workload.task_id
        and (one["Labels"].get(LABEL_NODE_ID) == workload.node_id or one["State"] != "running")
    ]
    return max(found, key=lambda one: (one["Created"], one["Id"]), default=None)


def anonymous_volumes(found: Mapping[str, Any]) -> dict[str, str]:
    """The anonymous volumes of an inspected container, by mount point."""
    mounts = found["HostConfig"].get("Mounts") or []
    handed_on = volumes_of(found["Config"].get("Labels") or {})
    named = {mount.get("Source") for mount in mounts} - set(handed_on)
    return {
        mount["Destination"]: mount["Name"]
        for mount in found.get("Mounts") or []
        if mount["Type"] == "volume" and mount["Name"] not in named
    }


def with_volumes(config: JsonObject, left: Mapping[str, str], image_volumes: Collection[str]) -> JsonObject:
    """A container's configuration with its predecessor's volumes, wherever it would get new ones."""
    host, labels = config["HostConfig"], config["Labels"]
    assert isinstance(host, dict) and isinstance(labels, dict), "every container has both"
    mounts = host.get("Mounts") or []
    assert isinstance(mounts, list), "mounts are a list"
    taken: dict[str, str] = {}
    found: list[Any] = []
    for mount in mounts:
        assert isinstance(mount, dict), "a mount is an object"
        target = normpath(str(mount["Target"]))  # the engine reports `/data/` as `/data`
        if mount["Type"] == "volume" and not mount["Source"] and target in left:
            taken[target] = left[target]
            mount = {**mount, "Source": left[target]}
        found.append(mount)
    tmpfs, binds = host.get("Tmpfs"), host.get("Binds")
    covered = {mount["Target"] for mount in found} | set(tmpfs if isinstance(tmpfs, dict) else ())
    covered |= {str(bind).split(":")[1] for bind in (binds if isinstance(binds, list) else ())}
    for target in sorted(set(map(normpath, image_volumes)) & left.keys() - set(map(normpath, covered))):
        taken[target] = left[target]
        found.append({"Type": "volume", "Source": left[target], "Target": target})
    if not taken:
        return config
    return {
        **config,
        "HostConfig": {**host, "Mounts": found},
        "Labels": {**labels, LABEL_VOLUMES: ",".join(taken.values())},
    }


def volumes_of_image(api: APIClient, image: str) -> list[str]:
    """The mount points for which an image on this node wants volumes."""
    inspect: Callable[[str], dict[str, Any]] = api.inspect_image
    return list((inspect(image)["Config"] or {}).get("Volumes") or ())


def volumes_of(labels: Mapping[str, str]) -> list[str]:
    """The anonymous volumes that a container has taken over from its predecessor."""
    return [name for name in labels.get(LABEL_VOLUMES, "").split(",") if name]
