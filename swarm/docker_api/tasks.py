"""Converts tasks to Docker API JSON. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarm.docker_api.network_json import render_attached_network
from swarm.docker_api.object_index import ObjectIndex
from swarm.docker_api.service_json import SpecJsonCache, encode_compact_json, render_version_index
from swarm.docker_api.times import format_api_timestamp, render_object_meta
from swarm.model.objects import Task
from swarm.model.states import TaskState


def encode_task(index: ObjectIndex, spec_cache: SpecJsonCache, task: Task) -> bytes:
    """Return a task's encoded JSON. Return empty bytes if the task and its service have been removed in the meantime."""
    revision = index.view.revision(task.service_id, task.revision)
    if revision is None:
        return b""
    return b'%b,"Spec":%b}' % (
        encode_compact_json(_render_task(index, task))[:-1],
        spec_cache.encode_task_spec(index, revision),
    )


def format_docker_task_name(task: Task, service: str) -> str:
    """Return the task name that Docker clients filter by: `web.1.TASK`, or `web.NODE.TASK` if the task has no slot."""
    return f"{service}.{task.slot or task.node_id}.{task.id}"


def _render_task(index: ObjectIndex, task: Task) -> dict[str, Any]:
    """Return a task as JSON, without its spec."""
    result: dict[str, Any] = {
        **render_object_meta(task.id, task.version, task.created_at, task.status.applied_at or task.created_at),
        "Labels": {},
        "ServiceID": task.service_id,
        "Status": _render_task_status(task),
        "DesiredState": task.desired.name.lower(),
    }
    if task.slot:
        result["Slot"] = task.slot
    if task.node_id:
        result["NodeID"] = task.node_id
    if task.generic:
        result["GenericResources"] = [
            {"DiscreteResourceSpec": {"Kind": resource.kind, "Value": resource.amount}} for resource in task.generic
        ]
    if task.job_iteration is not None:
        result["JobIteration"] = render_version_index(task.job_iteration)
    if task.status.addresses:
        result["NetworksAttachments"] = [*_render_attachments(index, task)]
    return result


def _render_task_status(task: Task) -> dict[str, Any]:
    status = task.status
    # Proxies send traffic to every running task. In Docker Swarm, a container that is not healthy yet is starting.
    state = TaskState.STARTING if status.is_unhealthy else status.state
    result: dict[str, Any] = {
        "Timestamp": format_api_timestamp(status.at or task.created_at),
        "State": state.name.lower(),
        "Message": status.message or state.name.lower(),
    }
    waits = task.reason.text if status.state <= TaskState.PENDING and task.is_live and task.reason is not None else ""
    if error := status.error or waits or task.wait_text:
        result["Err"] = error
    elif status.is_unhealthy:
        result["Err"] = f"the task {status.describe_unreadiness()}"
    if task.node_id:  # clients expect this for every task that has a node
        result["ContainerStatus"] = {
            "ContainerID": status.handle,
            "PID": status.pid,
            "ExitCode": status.exit_code or 0,
        }
    ports = [
        {"Protocol": port.protocol, "TargetPort": port.target, "PublishedPort": port.published, "PublishMode": "host"}
        for port in status.ports
    ]
    result["PortStatus"] = {"Ports": ports} if ports else {}
    return result


def _render_attachments(index: ObjectIndex, task: Task) -> Iterator[dict[str, Any]]:
    """Yield the task's network attachments, with its addresses in CIDR notation."""
    for attachment in task.status.addresses:
        network = index.view.networks.get_by_name(attachment.network)
        if network is not None:
            lengths = [subnet.partition("/")[2] for subnet in (network.subnet, network.subnet_ipv6)]
            addresses = [f"{address}/{length}" for address, length in zip(attachment.addresses, lengths, strict=False)]
            yield {"Network": render_attached_network(network), "Addresses": addresses}
