"""Tasks as the API shows them. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarm.docker_api.network_json import attached_network
from swarm.docker_api.object_index import ObjectIndex
from swarm.docker_api.service_json import Texts, compact, index
from swarm.docker_api.times import object_json, time_text
from swarm.model.objects import Task
from swarm.model.states import TaskState


def task_text(directory: ObjectIndex, texts: Texts, task: Task) -> bytes:
    """A task as JSON. Empty if it has been removed with its service in the meantime."""
    revision = directory.view.revision(task.service_id, task.revision)
    if revision is None:
        return b""
    return b'%b,"Spec":%b}' % (compact(_task(directory, task))[:-1], texts.template(directory, revision))


def task_name(task: Task, service: str) -> str:
    """The name by which clients filter: `web.1.TASK`, or `web.NODE.TASK` without a slot."""
    return f"{service}.{task.slot or task.node_id}.{task.id}"


def _task(directory: ObjectIndex, task: Task) -> dict[str, Any]:
    """Everything but the spec."""
    shown: dict[str, Any] = {
        **object_json(task.id, task.version, task.created_at, task.status.applied_at or task.created_at),
        "Labels": {},
        "ServiceID": task.service_id,
        "Status": _status(task),
        "DesiredState": task.desired.name.lower(),
    }
    if task.slot:
        shown["Slot"] = task.slot
    if task.node_id:
        shown["NodeID"] = task.node_id
    if task.generic:
        shown["GenericResources"] = [
            {"DiscreteResourceSpec": {"Kind": each.kind, "Value": each.amount}} for each in task.generic
        ]
    if task.job_iteration is not None:
        shown["JobIteration"] = index(task.job_iteration)
    if task.status.addresses:
        shown["NetworksAttachments"] = [*_attachments(directory, task)]
    return shown


def _status(task: Task) -> dict[str, Any]:
    status = task.status
    shown: dict[str, Any] = {
        "Timestamp": time_text(status.at or task.created_at),
        "State": status.state.name.lower(),
        "Message": status.message or status.state.name.lower(),
    }
    waits = task.reason.text if status.state <= TaskState.PENDING and task.is_live and task.reason is not None else ""
    if found := status.error or waits or task.wait_text:
        shown["Err"] = found
    if task.node_id:  # programs expect this for every task that has a node
        shown["ContainerStatus"] = {
            "ContainerID": status.handle,
            "PID": status.pid,
            "ExitCode": status.exit_code or 0,
        }
    ports = [
        {"Protocol": port.protocol, "TargetPort": port.target, "PublishedPort": port.published, "PublishMode": "host"}
        for port in status.ports
    ]
    shown["PortStatus"] = {"Ports": ports} if ports else {}
    return shown


def _attachments(directory: ObjectIndex, task: Task) -> Iterator[dict[str, Any]]:
    """The task's addresses, with the length of their subnet's prefix."""
    for place in task.status.addresses:
        network = directory.view.networks.named(place.network)
        if network is not None:
            lengths = [subnet.partition("/")[2] for subnet in (network.subnet, network.subnet_ipv6)]
            addresses = [f"{address}/{length}" for address, length in zip(place.addresses, lengths, strict=False)]
            yield {"Network": attached_network(network), "Addresses": addresses}
