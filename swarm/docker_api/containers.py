"""Presents the cluster's tasks as a container list for `docker ps`, for users without access to an engine. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarm.docker_api.filters import Filters
from swarm.docker_api.tasks import format_docker_task_name
from swarm.model.ids import Instant
from swarm.model.specs import ContainerSpec
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView

CONTAINER_ID_LENGTH = 64
"""The length of a container ID. The task handles of other executors have different lengths."""
DURATION_UNITS = ((86400, "days"), (3600, "hours"), (60, "minutes"), (1, "seconds"))


def render_containers(
    view: StoreView, filters: Filters, now: Instant, *, include_exited: bool
) -> Iterator[dict[str, Any]]:
    """Yield the task containers on all nodes that match the filters, newest first."""
    for task in sorted(view.tasks(), key=lambda task: -task.created_at):
        status = task.status
        is_running = status.state is TaskState.RUNNING
        service, spec = view.service(task.service_id), view.spec_of(task)
        if (
            len(status.handle) != CONTAINER_ID_LENGTH
            or task.one_off is not None
            or spec is None
            or service is None
            or not (is_running or include_exited)
        ):
            continue
        runtime = spec.task.runtime
        assert isinstance(runtime, ContainerSpec), "a task with a container ID must have a container spec"
        name = format_docker_task_name(task, service.spec.name)
        labels = {
            **runtime.labels,
            "com.docker.swarm.node.id": task.node_id,
            "com.docker.swarm.service.id": service.id,
            "com.docker.swarm.service.name": service.spec.name,
            "com.docker.swarm.task.id": task.id,
            "com.docker.swarm.task.name": name,
        }
        state = "running" if is_running else "exited"
        matches = (
            filters.matches_prefix("id", status.handle)
            and filters.matches_regex("name", name)
            and filters.matches_labels(labels)
        )
        if not matches or not filters.matches_any("status", state.__eq__):
            continue
        since = _format_duration(now - (status.at or task.created_at))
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
            "NetworkSettings": {"Networks": {address.network: {} for address in status.addresses}},
            "Mounts": [],
        }


def _format_duration(seconds: float) -> str:
    """Format a duration the way `docker ps` does."""
    for size, unit in DURATION_UNITS:
        if (count := int(seconds // size)) > 0:
            return f"{count} {unit if count > 1 else unit[:-1]}"
    return "less than a second"
