"""Finds the container whose network namespace a sidecar shares, and detects when that container exits, since the
sidecar then loses its network.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from attrs import define

from swarm.executors.base import TemporaryError, Workload
from swarm.executors.docker.config import (
    HOSTS_FILE,
    LABEL_NODE_ID,
    LABEL_SERVICE_NAME,
    LABEL_TASK_ID,
    LABEL_TASK_NAME,
    RESOLVER_FILE,
    JsonObject,
    list_mount_points,
)
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.engine_events import ContainerChangeNotifier
from swarm.model.ids import TaskId
from swarm.model.specs import ContainerSpec

CONTAINER_MODE_PREFIX = "container:"
SERVICE_MODE_PREFIX = "service:"


@define(eq=False)
class SidecarTarget:
    """The container whose network namespace a sidecar task shares."""

    engine: Engine
    changes: ContainerChangeNotifier
    workload: Workload
    network_of: str
    """The target in the form `container:NAME` or `service:NAME`. See `Isolation`."""

    @property
    def is_task(self) -> bool:
        """True if the target is a task of another service."""
        return self.network_of.startswith(SERVICE_MODE_PREFIX)

    async def resolve_network_mode(self) -> str:
        """Return the engine's network mode for the sidecar's container. Raises `TemporaryError` if the target task is
        not running on this node yet.
        """
        if not self.is_task:
            return self.network_of
        name = self.network_of.removeprefix(SERVICE_MODE_PREFIX)
        labels = [f"{LABEL_SERVICE_NAME}={name}", f"{LABEL_NODE_ID}={self.workload.node_id}"]
        running: list[Mapping[str, Any]] = await self.engine.call(
            lambda api: api.containers(filters={"label": labels}), is_read=True
        )
        container = find_newest_by_task_prefix(running, f"{name}.{self.workload.slot or self.workload.node_id}.")
        if container is None:
            target = f"{name}.{self.workload.slot}" if self.workload.slot else name  # global tasks have no slot
            raise TemporaryError(f"waiting for {target}, whose network this task shares, to start on this node")
        return f"{CONTAINER_MODE_PREFIX}{container['Id']}"

    async def protect_shared_files(self, config: JsonObject) -> JsonObject:
        """Return the sidecar's configuration with the mounts of `list_read_only_binds`. Its network mode must be resolved."""
        host = config["HostConfig"]
        assert isinstance(host, dict), "the container configuration must have a HostConfig object"
        target = await self.engine.find("container", str(host["NetworkMode"]).removeprefix(CONTAINER_MODE_PREFIX))
        if target is None or not (binds := list_read_only_binds(target, host)):
            return config
        others = host.get("Binds", [])
        assert isinstance(others, list), "Binds must be a list"
        return {**config, "HostConfig": {**host, "Binds": [*others, *binds]}}

    async def wait_for_exit(self, container: Mapping[str, Any]) -> str:
        """Wait until the container whose network the sidecar shares has exited, and return that container's task name.
        `container` is the sidecar's inspect result.
        """
        other = str(container["HostConfig"]["NetworkMode"]).removeprefix(CONTAINER_MODE_PREFIX)
        target_info = await self.engine.find("container", other)
        labels = {} if target_info is None else target_info["Config"].get("Labels") or {}
        while target_info is not None:
            # Subscribe before inspecting, so that an exit between the two is not missed.
            changed = self.changes.subscribe(TaskId(labels.get(LABEL_TASK_ID, "")))
            target_info = await self.engine.find("container", other)
            if target_info is None or not target_info["State"]["Running"]:
                break
            await changed.wait()
        return str(labels.get(LABEL_TASK_NAME, self.network_of))


def list_read_only_binds(target: Mapping[str, Any], host_config: Mapping[str, Any]) -> list[str]:
    """Return a read-only mount for each network file that the target container mounts read-only, unless the sidecar's
    `host_config` has its own.

    The engine gives a sidecar the target's files, but always writable. All containers of a node that have the same
    networks share one resolv.conf, so a sidecar that rewrote it would break or redirect their name lookups.
    """
    paths = {RESOLVER_FILE, HOSTS_FILE} - list_mount_points(host_config)
    mounts = [it for it in target.get("Mounts") or () if it["Type"] == "bind" and it["Destination"] in paths]
    return [f"{it['Source']}:{it['Destination']}:ro" for it in mounts if not it["RW"]]


def find_newest_by_task_prefix(containers: Iterable[Mapping[str, Any]], beginning: str) -> Mapping[str, Any] | None:
    """Return the newest container whose task name starts with `beginning`, or None if there is none."""
    matches = [
        container for container in containers if container["Labels"].get(LABEL_TASK_NAME, "").startswith(beginning)
    ]
    return max(matches, key=lambda container: (container["Created"], container["Id"]), default=None)


def make_sidecar_target(
    engine: Engine, changes: ContainerChangeNotifier, workload: Workload, spec: ContainerSpec
) -> SidecarTarget | None:
    """Return the target of a sidecar task, or None if the task has its own network or no network."""
    mode = spec.isolation.network_of
    return (
        SidecarTarget(engine, changes, workload, mode)
        if mode.startswith((CONTAINER_MODE_PREFIX, SERVICE_MODE_PREFIX))
        else None
    )
