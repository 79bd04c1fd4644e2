"""The cluster's tasks as a list of containers, for people who reach no engine: `docker ps`. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarm.docker_api.filters import Filters
from swarm.docker_api.tasks import task_name
from swarm.model.ids import Instant
from swarm.model.specs import ContainerSpec
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView

HANDLE_LENGTH = 64
"""Characters of a container's id. Other executors have other handles."""
UNITS = ((86400, "days"), (3600, "hours"), (60, "minutes"), (1, "seconds"))


def containers(view: StoreView, filters: Filters, now: Instant, *, with_ended: bool) -> Iterator[dict[str, Any]]:
    """The containers of all nodes that the filters let through."""
    for task in sorted(view.tasks(), key=lambda task: -task.created_at):
        status = task.status
        is_running = status.state is TaskState.RUNNING
        service, spec = view.service(task.service_id), view.spec_of(task)
        if len(status.handle) != HANDLE_LENGTH or spec is None or service is None or not (is_running or with_ended):
            continue
        runtime = spec.task.runtime
        assert isinstance(runtime, ContainerSpec), "it has a container"
        name = task_name(task, service.spec.name)
        labels = {
            **runtime.labels,
            "com.docker.swarm.node.id": task.node_id,
            "com.docker.swarm.service.id": service.id,
            "com.docker.swarm.service.name": service.spec.name,
            "com.docker.swarm.task.id": task.id,
            "com.docker.swarm.task.name": name,
        }
        state = "running" if is_running else "exited"
        is_meant = filters.begins("id", status.handle) and filters.match("name", name) and filters.labels(labels)
        if not is_meant or not filters.some("status", state.__eq__):
            continue
        since = _long(now - (status.at or task.created_at))
        yield {
            "Id": status.handle,
            "Names": [f"/{name}"],
            "Image": runtime.image,
            "ImageID": "",
            "Command": " ".join(runtime.command + runtime.args),
            "Created": int(task.created_at),
            "Ports": [
                {"IP": "0.0.0.0", "PrivatePort": port.target, "PublicPort": port.published, "Type": port.protocol}
                for port in status.ports
            ],
            "Labels": labels,
            "State": state,
            "Status": f"Up {since}" if is_running else f"Exited ({status.exit_code or 0}) {since} ago",
            "HostConfig": {"NetworkMode": "default"},
            "NetworkSettings": {"Networks": {place.network: {} for place in status.addresses}},
            "Mounts": [],
        }


def _long(seconds: float) -> str:
    """A time as Docker's lists have it."""
    for size, unit in UNITS:
        if (count := int(seconds // size)) > 0:
            return f"{count} {unit if count > 1 else unit[:-1]}"
    return "less than a second"
