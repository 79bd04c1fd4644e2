"""Runs a container service on one worker if a Docker Engine is available. The engine's containers must match the
cluster's tasks.
"""

from __future__ import annotations

from typing import Any

import docker

from swarm.executors.docker.config import LABEL_NODE_ID, LABEL_TASK_ID
from swarm.model.specs import ContainerSpec, Replicated, RestartPolicy, ServiceSpec, TaskSpec


class Containers:
    """Access to one node's containers, running or not. They are on the host's own engine, which others may also be using."""

    def __init__(self, image: str) -> None:
        self._image = image
        self._engine: Any = docker.from_env()

    def service(self, name: str, replicas: int) -> ServiceSpec:
        """Return the spec of a service whose containers sleep. Only a node with an engine can run them."""
        runtime = ContainerSpec(self._image, args=("sleep", "86400"), stop_grace_s=1.0)
        return ServiceSpec(name, TaskSpec(runtime, restart=RestartPolicy(delay_s=0.5)), Replicated(replicas))

    def tasks(self, node_id: str, *, all: bool = False) -> set[str]:
        """Return the IDs of the tasks whose containers are running on the node. With `all`, include stopped containers too."""
        return {container.labels[LABEL_TASK_ID] for container in self._list(node_id, all=all)}

    def close(self, node_id: str) -> None:
        """Remove the node's remaining containers, and close the engine client."""
        for container in self._list(node_id, all=True):
            container.remove(force=True)
        self._engine.close()

    def _list(self, node_id: str, *, all: bool) -> list[Any]:
        label = f"{LABEL_NODE_ID}={node_id}"
        found: list[Any] = self._engine.containers.list(all=all, filters={"label": label}, ignore_removed=True)
        return found
