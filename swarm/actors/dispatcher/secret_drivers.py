"""Fetches the content of secrets from secret drivers, which are engine plugins, as in Docker Swarm.

A driver serves `POST /SecretProvider.GetSecret` on its socket on the leader's host. It is queried once per task, since
it may return a different value for each. The value is sent to the task's node and is never stored.
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

import trio

from swarm.http.client import HttpClientError, fetch, read_body
from swarm.model.ids import TaskId
from swarm.model.objects import ClusterFile
from swarm.model.rules.secret_rules import FILE_BYTES_MAX
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import EndpointMode, FileKind, PortProtocol, PublishMode
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import FileContent
from swarm.wire.mux.frames import truncate_text

DRIVER_TIMEOUT_S = 8.0
"""Seconds that a secret driver has to respond. The task's node waits slightly longer, and then retries."""
RESPONSE_BYTES_MAX = 2 * 1024 * 1024
"""The maximum size of a secret driver's response. The limit is large enough for the largest allowed secret, encoded in
Base64.
"""
ERROR_LENGTH_MAX = 300
"""The maximum number of characters of a driver's error to show to users."""
_PLUGIN_REQUEST_HEADERS = (("Accept", "application/vnd.docker.plugins.v1.2+json"), ("Content-Type", "application/json"))

PluginDialer = Callable[[str], Awaitable[trio.abc.Stream | None]]
"""A function that connects to the named engine plugin, or returns None if the plugin does not respond."""


class PluginPorts(Protocol):
    """The subset of `NodePorts` that is needed to reach engine plugins."""

    async def dial_engine(self) -> trio.abc.Stream | None: ...

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None: ...


async def dial_secret_driver(ports: PluginPorts, name: str) -> trio.abc.Stream | None:
    """Connect to the engine plugin that implements a secret driver. The plugin is either a socket named after the
    driver, or a managed plugin installed with `docker plugin install`.
    """
    if "/" not in name:
        for socket in (f"{name}.sock", f"{name}/{name}.sock"):
            if (stream := await ports.dial_plugin(socket)) is not None:
                return stream
    engine = await ports.dial_engine()
    if engine is None:
        return None
    response = await fetch(engine, "GET", f"/plugins/{name}/json")
    answer = await read_body(response, RESPONSE_BYTES_MAX)
    if response.status != 200:
        return None
    try:
        plugin = json.loads(answer)
        socket = f"{plugin['Id']}/{plugin['Config']['Interface']['Socket']}"
    except (ValueError, KeyError, TypeError):
        text = f"the leader's Docker Engine returned an invalid description of the plugin {name}"
        raise SwarmError(ErrorCode.UNAVAILABLE, text) from None
    return await ports.dial_plugin(socket)


def build_secret_request(view: StoreView, file: ClusterFile, task_id: TaskId) -> dict[str, Any]:
    """Build the request that describes the secret and its task to a driver, using the field names and enum values of
    Docker's plugin API.
    """
    task = view.task(task_id)
    spec = None if task is None else view.spec_of(task)
    if task is None or spec is None:
        raise SwarmError(ErrorCode.DENIED, f"access to secret {file.name} denied: task {task_id} no longer exists")
    runtime, newest = spec.task.runtime, view.files.get_latest(FileKind.SECRET, file.name)
    body = {
        "SecretName": file.name,
        # Use the latest labels, since changing only the labels does not give tasks a new version.
        "SecretLabels": (newest or file).labels,
        "ServiceHostname": runtime.hostname if isinstance(runtime, ContainerSpec) else "",
        "ServiceID": task.service_id,
        "ServiceName": spec.name,
        "ServiceLabels": spec.labels,
        "TaskID": task.id,
        "TaskName": f"{spec.name}.{task.slot or task.node_id}.{task.id}",
        "TaskImage": runtime.image if isinstance(runtime, ContainerSpec) else "",
        "NodeID": task.node_id,
        "ServiceEndpointSpec": _build_endpoint_spec(spec),
    }
    return {name: value for name, value in body.items() if value}


def _build_endpoint_spec(spec: ServiceSpec) -> dict[str, Any]:
    ports = [
        {
            "Name": port.name,
            "Protocol": list(PortProtocol).index(port.protocol),
            "TargetPort": port.target,
            "PublishedPort": port.published,
            "PublishMode": int(port.mode is PublishMode.HOST),
        }
        for port in spec.ports
    ]
    return {"Mode": int(spec.endpoint_mode is EndpointMode.DNSRR), "Ports": ports} if ports else {}


async def fetch_secret_content(
    dial: PluginDialer | None, file: ClusterFile, request_body: Mapping[str, Any]
) -> FileContent:
    """Fetch a secret's content for one task from its driver. Raise UNAVAILABLE with the reason if that fails."""
    driver_label = f"driver {file.driver}"
    with trio.move_on_after(DRIVER_TIMEOUT_S):
        try:
            stream = None if dial is None else await dial(file.driver)
            if stream is None:
                text = f"{driver_label} is not responding on the leader; the driver must run on every manager"
                raise SwarmError(ErrorCode.UNAVAILABLE, text)
            body = json.dumps(request_body).encode()
            response = await fetch(stream, "POST", "/SecretProvider.GetSecret", _PLUGIN_REQUEST_HEADERS, body)
            answer = await read_body(response, RESPONSE_BYTES_MAX)
        except HttpClientError as error:
            raise SwarmError(ErrorCode.UNAVAILABLE, f"{driver_label}: {error}") from None
        return FileContent(_parse_secret_value(driver_label, response.status, answer), file.template)
    raise SwarmError(ErrorCode.UNAVAILABLE, f"{driver_label} did not respond within {DRIVER_TIMEOUT_S:g} s")


def _parse_secret_value(driver_label: str, status: int, body: bytes) -> bytes:
    """Return the secret's content from a driver's response. Raise UNAVAILABLE if the response is an error or holds no
    valid secret.
    """
    try:
        response = json.loads(body)
        error = str(response.get("Err") or "")
        data = base64.b64decode(response.get("Value") or "", validate=True)
    except (ValueError, TypeError, AttributeError, binascii.Error):
        error, data = "", b""
    if error or status != 200:
        raise SwarmError(
            ErrorCode.UNAVAILABLE,
            f"{driver_label} returned an error: {truncate_text(error, ERROR_LENGTH_MAX) or f'HTTP status {status}'}",
        )
    if not data or len(data) > FILE_BYTES_MAX[FileKind.SECRET]:
        size = f"a value of {len(data)} bytes" if data else "an empty value"
        raise SwarmError(ErrorCode.UNAVAILABLE, f"{driver_label} returned {size}")
    return data
