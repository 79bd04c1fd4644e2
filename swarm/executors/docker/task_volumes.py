"""Passes anonymous volumes on to a slot's next task, and checks external volumes.

The engine creates a volume for each mount without a source and for each `VOLUME` in an image. Such a volume belongs to
the container, so an update would wipe a database that keeps its files there. A new container therefore mounts the
volumes of the slot's previous container on this engine, as Docker Compose does. The engine treats any volume that is
mounted by name as a named volume, so a label lists those that are really anonymous. `inventory` keeps them while the
slot has no container.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from functools import partial
from posixpath import normpath
from typing import TYPE_CHECKING, Any

from attrs import evolve

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.data_mounts import has_scratch_volumes
from swarm.executors.docker.config import (
    LABEL_INHERITED_VOLUMES,
    LABEL_NODE_ID,
    LABEL_TASK_ID,
    LABEL_TASK_NAME,
    JsonObject,
    list_volumes_to_create,
)
from swarm.executors.docker.confinement import check_new_volume
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.inspection import CREATED_STATE
from swarm.executors.docker.prune_guard import create_guarded, should_guard
from swarm.model.specs import EXTERNAL_VOLUME_OPTION, ContainerSpec, Mount
from swarm.model.states import MountType
from swarm.model.volumes.network_shares import CREDENTIAL_KEYS, add_share_credentials, find_share_secret
from swarm.model.volumes.prune_guard import PRUNE_GUARD_OPTIONS, strip_prune_guard
from swarm.ports.storage import disk

SUBPATH_API_VERSION_MIN = (1, 45)
"""The first API version that supports volume subpaths. Older engines and Podman silently mount the whole volume."""
_CREDENTIALS_PATTERN = re.compile(rf"\b({'|'.join(sorted(CREDENTIAL_KEYS))})=.*", re.IGNORECASE | re.DOTALL)
"""Matches from the first credential key to the end of the string, because a password may contain commas and spaces."""

if TYPE_CHECKING:
    from docker import APIClient


async def create_task_volumes(
    engine: Engine, spec: ContainerSpec, workload: Workload | None = None, *, guards: bool = False
) -> None:
    """Create the volumes that the engine would not create correctly on its own.

    `workload` provides the secrets that hold share credentials. Raises `ExecutorError` if an external volume is
    missing, or if a volume exists with different options. With `guards`, new volumes get the prune guard.
    """
    await check_subpath_support(engine, spec)
    for mount in spec.mounts:
        name = mount.source
        if (
            mount.type is MountType.VOLUME
            and EXTERNAL_VOLUME_OPTION in mount.options
            and await engine.find("volume", name) is None
        ):
            raise ExecutorError(
                f"external volume {name} does not exist on this node; create an empty volume with `docker volume "
                f"create {name}`"
            )
    for mount in list_volumes_to_create(spec):
        if workload is not None and (login := find_share_secret(mount, workload.spec.task.files)) is not None:
            content = disk.read_bytes(workload.path_of(login)).decode(errors="surrogateescape")
            try:
                mount = evolve(mount, driver_options=add_share_credentials(mount.driver_options, content))
            except ValueError as error:
                raise ExecutorError(
                    f"secret {login.name} does not contain valid file share credentials: {error}"
                ) from None
        if workload is not None:
            check_new_volume(workload, mount.source, mount.driver, mount.driver_options)
        is_guarded = guards and workload is not None and should_guard(mount, workload)
        volume = await create_guarded(
            lambda it: engine.call(partial(_create_volume, mount=it), failing_is_final=True),
            evolve(mount, driver_options=dict(PRUNE_GUARD_OPTIONS)) if is_guarded else mount,
            mount,
        )
        if problem := describe_option_mismatch(mount, volume):
            raise ExecutorError(problem)


async def check_subpath_support(engine: Engine, spec: ContainerSpec) -> None:
    """Raise `ExecutorError` if the container mounts a part of a volume, and the engine would mount all of it."""
    if any(mount.subpath for mount in spec.mounts):
        version: str = await engine.call(lambda api: api.api_version, is_read=True)
        if tuple(map(int, version.split("."))) < SUBPATH_API_VERSION_MIN:
            raise ExecutorError(
                "this node's engine cannot mount a volume subpath, which requires Docker Engine 26 or newer"
            )


def _create_volume(api: APIClient, mount: Mount) -> Mapping[str, Any]:
    """Create a mount's volume and return it. An existing volume with that name is returned unchanged."""
    volume: Mapping[str, Any] = api.create_volume(
        mount.source, mount.driver or "local", dict(mount.driver_options), dict(mount.labels)
    )
    return volume


def describe_option_mismatch(mount: Mount, found: Mapping[str, Any]) -> str:
    """Return an error message if an existing volume's options differ from the mount's, or an empty string otherwise.
    The engine silently ignores such differences.

    If the mount specifies no options, the user may have created the volume manually with options of their own. In that
    case, a mismatch is reported only if the volume has the mount's labels.
    """
    declared_options, actual_options = strip_prune_guard(mount.driver_options), strip_prune_guard(found.get("Options"))
    labels = found.get("Labels") or {}
    if declared_options == actual_options or not (
        declared_options or (mount.labels and mount.labels.items() <= labels.items())
    ):
        return ""
    return (
        f"volume {mount.source} exists on this node with {_format_volume_options(actual_options)}, but the service specifies "
        f"{_format_volume_options(declared_options)}: use another name, or remove the volume and its data with `docker volume rm "
        f"{mount.source}`"
    )


def _format_volume_options(options: Mapping[str, str]) -> str:
    """Format volume options as the user would type them, with credentials redacted."""
    text = " ".join(_CREDENTIALS_PATTERN.sub(r"\1=...", f"{name}={value}") for name, value in sorted(options.items()))
    return f"the options {text}" if text else "no options"


async def find_inherited_volumes(
    engine: Engine, workload: Workload, listed: Collection[Mapping[str, Any]]
) -> dict[str, str]:
    """Return the anonymous volumes of the slot's previous container, by mount point. `listed` are the service's
    containers on this engine.

    Jobs and one-off tasks inherit nothing: each run starts with empty volumes.
    """
    if has_scratch_volumes(workload):
        return {}
    last = find_predecessor(listed, workload)
    if last is None or not may_have_volumes(last):
        return {}
    container_info = await engine.find("container", last["Id"])
    if container_info is None:
        return {}
    volumes = list_anonymous_volumes(container_info)
    if container_info["State"]["Status"] != CREATED_STATE:
        return volumes
    # If the container never ran, its new volumes hold only its image's files. A rollback's task must not inherit them.
    inherited = parse_inherited_volumes(container_info["Config"]["Labels"])
    return {target: name for target, name in volumes.items() if name in inherited}


def may_have_volumes(listed: Mapping[str, Any]) -> bool:
    """Return True if a container from the engine's list may have volumes. Some engines omit mounts from the list, so
    the answer is not always certain.
    """
    mounts = listed.get("Mounts")
    return mounts is None or any(mount.get("Type") == "volume" for mount in mounts)


def find_predecessor(listed: Collection[Mapping[str, Any]], workload: Workload) -> Mapping[str, Any] | None:
    """Return the previous container in the task's slot, or None if there is none. This is the slot's newest container
    in `listed`, other than the task's own.

    Running containers of other nodes are ignored, since a backup may be test-restored on the same engine as the
    original cluster.
    """
    slot = workload.name.removesuffix(workload.task_id)
    candidates = [
        container
        for container in listed
        if container["Labels"].get(LABEL_TASK_NAME, "").startswith(slot)
        and container["Labels"].get(LABEL_TASK_ID) != workload.task_id
        and (container["Labels"].get(LABEL_NODE_ID) == workload.node_id or container["State"] != "running")
    ]
    return max(candidates, key=lambda container: (container["Created"], container["Id"]), default=None)


def list_anonymous_volumes(found: Mapping[str, Any]) -> dict[str, str]:
    """Return the anonymous volumes of an inspected container, by mount point."""
    mounts = found["HostConfig"].get("Mounts") or []
    inherited = parse_inherited_volumes(found["Config"].get("Labels") or {})
    named_volumes = {mount.get("Source") for mount in mounts} - set(inherited)
    return {
        mount["Destination"]: mount["Name"]
        for mount in found.get("Mounts") or []
        if mount["Type"] == "volume" and mount["Name"] not in named_volumes
    }


def add_inherited_volumes(config: JsonObject, left: Mapping[str, str], image_volumes: Collection[str]) -> JsonObject:
    """Return the container configuration with the previous container's anonymous volumes (`left`) mounted in place of
    new, empty ones.
    """
    host, labels = config["HostConfig"], config["Labels"]
    assert isinstance(host, dict) and isinstance(labels, dict), (
        "the container configuration must have HostConfig and Labels objects"
    )
    mounts = host.get("Mounts") or []
    assert isinstance(mounts, list), "HostConfig.Mounts must be a list"
    inherited: dict[str, str] = {}
    new_mounts: list[Any] = []
    for mount in mounts:
        assert isinstance(mount, dict), "each mount must be a JSON object"
        target = normpath(str(mount["Target"]))  # the engine reports `/data/` as `/data`
        if mount["Type"] == "volume" and not mount["Source"] and target in left:
            inherited[target] = left[target]
            mount = {**mount, "Source": left[target]}
        new_mounts.append(mount)
    # The image's own volumes are inherited too, unless another mount covers their path.
    tmpfs, binds = host.get("Tmpfs"), host.get("Binds")
    covered = {mount["Target"] for mount in new_mounts} | set(tmpfs if isinstance(tmpfs, dict) else ())
    covered |= {str(bind).split(":")[1] for bind in (binds if isinstance(binds, list) else ())}
    for target in sorted(set(map(normpath, image_volumes)) & left.keys() - set(map(normpath, covered))):
        inherited[target] = left[target]
        new_mounts.append({"Type": "volume", "Source": left[target], "Target": target})
    if not inherited:
        return config
    return {
        **config,
        "HostConfig": {**host, "Mounts": new_mounts},
        "Labels": {**labels, LABEL_INHERITED_VOLUMES: ",".join(inherited.values())},
    }


def fetch_image_volume_paths(api: APIClient, image: str) -> list[str]:
    """Return the mount points of the volumes that a local image declares."""
    inspect: Callable[[str], dict[str, Any]] = api.inspect_image
    return list((inspect(image)["Config"] or {}).get("Volumes") or ())


def parse_inherited_volumes(labels: Mapping[str, str]) -> list[str]:
    """Return the anonymous volumes that a container inherited from its predecessor, according to its labels."""
    return [name for name in labels.get(LABEL_INHERITED_VOLUMES, "").split(",") if name]
