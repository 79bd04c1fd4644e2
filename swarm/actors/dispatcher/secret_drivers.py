"""Asks secret drivers for the content of secrets: engine plugins, as Docker Swarm has them.

A driver answers `POST /SecretProvider.GetSecret` on its socket on the leader's machine. It is asked for each task, since it may
have another answer for each. Its answers go to the task's node, and are stored nowhere.
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

import trio

from swarm.http.client import BadAnswer, fetch, read
from swarm.model.ids import TaskId
from swarm.model.objects import ClusterFile
from swarm.model.rules.secret_rules import FILE_BYTES_MAX
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import EndpointMode, FileKind, PublishMode
from swarm.model.states import Protocol as PortProtocol
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import FileContent
from swarm.wire.mux.frames import cut

ANSWER_S = 8.0
"""Seconds that a driver has. The task's node waits for little longer, and asks again."""
ANSWER_BYTES_MAX = 2 * 1024 * 1024
"""More than the longest secret in Base64."""
ERROR_MAX = 300
"""Characters of a driver's error that people see."""
_HEADERS = (("Accept", "application/vnd.docker.plugins.v1.2+json"), ("Content-Type", "application/json"))

Dial = Callable[[str], Awaitable[trio.abc.Stream | None]]
"""Connects to the engine plugin of this name; None when none answers."""


class Machine(Protocol):
    """What this needs of `NodePorts`."""

    async def dial_engine(self) -> trio.abc.Stream | None: ...

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None: ...


async def dial_driver(machine: Machine, name: str) -> trio.abc.Stream | None:
    """Connect to an engine plugin: one with a socket of its name, or one that was installed with `docker plugin install`."""
    if "/" not in name:
        for socket in (f"{name}.sock", f"{name}/{name}.sock"):
            if (stream := await machine.dial_plugin(socket)) is not None:
                return stream
    engine = await machine.dial_engine()
    if engine is None:
        return None
    response = await fetch(engine, "GET", f"/plugins/{name}/json")
    answer = await read(response, ANSWER_BYTES_MAX)
    if response.status != 200:
        return None
    plugin = json.loads(answer)
    return await machine.dial_plugin(f"{plugin['Id']}/{plugin['Config']['Interface']['Socket']}")


def question(view: StoreView, file: ClusterFile, task_id: TaskId) -> dict[str, Any]:
    """What a driver learns about the secret and the task that gets it, with the names and numbers of Docker's plugins."""
    task = view.task(task_id)
    spec = None if task is None else view.spec_of(task)
    if task is None or spec is None:
        raise SwarmError(ErrorCode.DENIED, f"secret {file.name} is refused: task {task_id} is gone")
    runtime, newest = spec.task.runtime, view.files.newest(FileKind.SECRET, file.name)
    asked = {
        "SecretName": file.name,
        "SecretLabels": (newest or file).labels,  # a change of labels alone gives tasks no other version
        "ServiceHostname": runtime.hostname if isinstance(runtime, ContainerSpec) else "",
        "ServiceID": task.service_id,
        "ServiceName": spec.name,
        "ServiceLabels": spec.labels,
        "TaskID": task.id,
        "TaskName": f"{spec.name}.{task.slot or task.node_id}.{task.id}",
        "TaskImage": runtime.image if isinstance(runtime, ContainerSpec) else "",
        "NodeID": task.node_id,
        "ServiceEndpointSpec": _endpoint(spec),
    }
    return {name: value for name, value in asked.items() if value}


def _endpoint(spec: ServiceSpec) -> dict[str, Any]:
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


async def content_from(dial: Dial | None, file: ClusterFile, asked: Mapping[str, Any]) -> FileContent:
    """The content that the secret's driver has for a task. UNAVAILABLE says why there is none now."""
    what = f"secret driver {file.driver}"
    with trio.move_on_after(ANSWER_S):
        try:
            stream = None if dial is None else await dial(file.driver)
            if stream is None:
                text = f"{what} does not answer on the leading manager; it has to run on every manager"
                raise SwarmError(ErrorCode.UNAVAILABLE, text)
            body = json.dumps(asked).encode()
            response = await fetch(stream, "POST", "/SecretProvider.GetSecret", _HEADERS, body)
            answer = await read(response, ANSWER_BYTES_MAX)
        except BadAnswer as error:
            raise SwarmError(ErrorCode.UNAVAILABLE, f"{what}: {error}") from None
        return FileContent(_value(what, response.status, answer), file.template)
    raise SwarmError(ErrorCode.UNAVAILABLE, f"{what} has not answered for {ANSWER_S:g} s")


def _value(what: str, status: int, answer: bytes) -> bytes:
    """The content in a driver's answer."""
    try:
        found = json.loads(answer)
        error = str(found.get("Err") or "")
        data = base64.b64decode(found.get("Value") or "", validate=True)
    except (ValueError, TypeError, AttributeError, binascii.Error):
        error, data = "", b""
    if error or status != 200:
        raise SwarmError(ErrorCode.UNAVAILABLE, f"{what} says: {cut(error, ERROR_MAX) or f'HTTP status {status}'}")
    if not data or len(data) > FILE_BYTES_MAX[FileKind.SECRET]:
        size = f"a secret of {len(data)} bytes" if data else "no secret"
        raise SwarmError(ErrorCode.UNAVAILABLE, f"{what} has sent {size}")
    return data
