"""Finds the container whose network another one has, and notices its end: the network goes with it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from attrs import define

from swarm.executors.base import TemporaryError, Workload
from swarm.executors.docker.config import LABEL_NODE_ID, LABEL_SERVICE_NAME, LABEL_TASK_ID, LABEL_TASK_NAME
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.engine_events import Changes
from swarm.model.ids import TaskId
from swarm.model.specs import ContainerSpec

OF_CONTAINER = "container:"
OF_SERVICE = "service:"


@define(eq=False)
class Companion:
    """The container whose network the task's container has."""

    engine: Engine
    changes: Changes
    workload: Workload
    network_of: str
    """See `Isolation`."""

    @property
    def is_task(self) -> bool:
        """Whether it belongs to another service."""
        return self.network_of.startswith(OF_SERVICE)

    async def mode(self) -> str:
        """The engine's network mode for a new container. Raises `TemporaryError` until the other task runs here."""
        if not self.is_task:
            return self.network_of
        name = self.network_of.removeprefix(OF_SERVICE)
        labels = [f"{LABEL_SERVICE_NAME}={name}", f"{LABEL_NODE_ID}={self.workload.node_id}"]
        running: list[Mapping[str, Any]] = await self.engine.call(
            lambda api: api.containers(filters={"label": labels}), is_read=True
        )
        found = of_slot(running, f"{name}.{self.workload.slot or self.workload.node_id}.")
        if found is None:
            raise TemporaryError(
                f"waiting for {name}.{self.workload.slot or 'this node'}, whose network it has, to run here"
            )
        return f"{OF_CONTAINER}{found['Id']}"

    async def ended(self, container: Mapping[str, Any]) -> str:
        """Wait until the network of this inspected container is gone. Returns the name of the task that it came from."""
        other = str(container["HostConfig"]["NetworkMode"]).removeprefix(OF_CONTAINER)
        found = await self.engine.find("container", other)
        labels = {} if found is None else found["Config"].get("Labels") or {}
        while found is not None:
            changed = self.changes.next(TaskId(labels.get(LABEL_TASK_ID, "")))
            found = await self.engine.find("container", other)
            if found is None or not found["State"]["Running"]:
                break
            await changed.wait()
        return str(labels.get(LABEL_TASK_NAME, self.network_of))


def of_slot(containers: Iterable[Mapping[str, Any]], beginning: str) -> Mapping[str, Any] | None:
    """The newest of the containers whose task's name begins so."""
    found = [one for one in containers if one["Labels"].get(LABEL_TASK_NAME, "").startswith(beginning)]
    return max(found, key=lambda one: (one["Created"], one["Id"]), default=None)


def companion_of(engine: Engine, changes: Changes, workload: Workload, spec: ContainerSpec) -> Companion | None:
    """The companion of a task; None for one with a network of its own, or none at all."""
    wanted = spec.isolation.network_of
    return Companion(engine, changes, workload, wanted) if wanted.startswith((OF_CONTAINER, OF_SERVICE)) else None
