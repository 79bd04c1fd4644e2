"""Implements a CSI plugin for tests, in which a directory simulates storage that all nodes can reach.

Each disk can be attached to only one node at a time.

    python -m tests.csi.shared_disk SOCKET DIRECTORY NODE [Controller|Node]

The last argument limits the plugin to one service, as in a split deployment. Like a cloud's driver, it accepts only the
access mode SINGLE_NODE_WRITER, and a new disk has a `lost+found` directory.

The file `DIRECTORY/fault` injects a fault into a call: `hang METHOD`, `lose METHOD` (executed, but with no response),
`refuse METHOD`, or `lie METHOD` (not executed, but reported as successful). Mounting requires root.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, RequestReceived, StreamEnded

from swarm.csi.methods import CSI_METHODS
from swarm.csi.protobuf import decode, encode
from swarm.csi.unary import GRPC_STATUS_CODES

BYTES = 1 << 20
SINGLE_NODE_WRITER = 1


class GrpcStatusError(Exception):
    """A failed call. Its arguments are the name of the gRPC status code and the reason."""


class SharedDisk:
    """The CSI plugin of one node. All persistent state is kept in the shared directory."""

    def __init__(self, root: Path, node: str, service: str = "") -> None:
        self.root, self.node, self.service = root, node, service
        for name in ("disks", "attached"):
            (root / name).mkdir(parents=True, exist_ok=True)

    def fault(self, method: str) -> str:
        """Return the kind of fault currently injected for `method`, or an empty string."""
        file = self.root / "fault"
        kind, _, name = file.read_text().strip().partition(" ") if file.exists() else ("", "", "")
        return kind if name and method.endswith(f"/{name}") else ""

    def answer(self, method: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Execute a CSI method and return its response. Raise `GrpcStatusError` if it fails."""
        name = method.rpartition("/")[2]
        if self.service and not method.startswith(("Identity/", f"{self.service}/")):
            raise GrpcStatusError("UNIMPLEMENTED", f"unknown service csi.v1.{method.partition('/')[0]}")
        if name in _FACTS:
            return _FACTS[name]
        if name == "NodeGetInfo":
            return self.describe_node()
        id = asked.get("volume_id") or asked.get("name", "")
        if not id:
            raise GrpcStatusError("INVALID_ARGUMENT", "the volume has no name")
        if name.startswith("Node"):
            return self._on_node(name, id, asked)
        return self._at_storage(name, id, asked)

    def describe_node(self) -> dict[str, Any]:
        """Return the response to NodeGetInfo."""
        return {"node_id": self.node, "max_volumes_per_node": 2}

    def _at_storage(self, name: str, id: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        disk, holder = self.root / "disks" / id, self.root / "attached" / id
        node = holder.read_text() if holder.exists() else ""
        capabilities = asked.get("volume_capabilities") or filter(None, [asked.get("volume_capability")])
        if any(capability["access_mode"]["mode"] != SINGLE_NODE_WRITER for capability in capabilities):
            raise GrpcStatusError("INVALID_ARGUMENT", "the access mode is not supported")
        if name == "CreateVolume":
            (disk / "lost+found").mkdir(parents=True, exist_ok=True)
            return {"volume": {"volume_id": id, "capacity_bytes": BYTES, "volume_context": {"made": "yes"}}}
        if name == "DeleteVolume":
            if node:
                raise GrpcStatusError("FAILED_PRECONDITION", f"{id} is attached to {node}")
            subprocess.run(["rm", "-rf", "--one-file-system", disk], check=True)
        elif name == "ControllerPublishVolume":
            if not disk.exists():
                raise GrpcStatusError("NOT_FOUND", f"there is no disk {id}")
            if node not in ("", asked["node_id"]):
                raise GrpcStatusError("FAILED_PRECONDITION", f"{id} is attached to {node}")
            holder.write_text(asked["node_id"])
            return {"publish_context": {"device": str(disk)}}
        elif name == "ControllerUnpublishVolume" and node == asked["node_id"]:
            holder.unlink()
        return {}

    def _on_node(self, name: str, id: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        holder = self.root / "attached" / id
        if name == "NodeStageVolume":
            if not holder.exists() or holder.read_text() != self.node:
                raise GrpcStatusError("FAILED_PRECONDITION", f"{id} is not attached to {self.node}")
            bind_directory(asked["publish_context"]["device"], asked["staging_target_path"])
        elif name == "NodePublishVolume":
            os.makedirs(asked["target_path"], exist_ok=True)
            bind_directory(asked["staging_target_path"], asked["target_path"])
        elif name == "NodeUnpublishVolume":
            unbind_directory(asked["target_path"])
        elif name == "NodeUnstageVolume":
            unbind_directory(asked["staging_target_path"])
        return {}


def _types(*types: int) -> dict[str, Any]:
    return {"capabilities": [{"one": {"type": one}} for one in types]}


_FACTS = {
    "GetPluginInfo": {"name": "shared-disk", "vendor_version": "1"},
    "GetPluginCapabilities": _types(1),
    "ControllerGetCapabilities": _types(1, 2),
    "NodeGetCapabilities": _types(1),
}


def _is_mounted(path: str) -> bool:
    return subprocess.run(["mountpoint", "-q", path]).returncode == 0


def bind_directory(source: str, target: str) -> None:
    if not _is_mounted(target):
        subprocess.run(["mount", "--bind", source, target], check=True)


def unbind_directory(target: str) -> None:
    if _is_mounted(target):
        subprocess.run(["umount", target], check=True)


async def serve(stream: trio.SocketStream, disk: SharedDisk) -> None:
    """Serve the gRPC calls on one connection."""
    http = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
    http.initiate_connection()
    methods, bodies = dict[int, str](), dict[int, bytearray]()
    async with stream:
        while True:
            await stream.send_all(http.data_to_send())
            data = await stream.receive_some()
            if not data:
                return
            for event in http.receive_data(data):
                if isinstance(event, RequestReceived):
                    path = next(str(value) for key, value in event.headers if key == ":path")
                    methods[event.stream_id] = path.removeprefix("/csi.v1.")
                    bodies[event.stream_id] = bytearray()
                elif isinstance(event, DataReceived):
                    bodies[event.stream_id] += event.data
                    http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, StreamEnded):
                    id = event.stream_id
                    _answer(http, id, disk, methods.pop(id), bytes(bodies.pop(id)[5:]))


def _answer(http: H2Connection, id: int, disk: SharedDisk, method: str, body: bytes) -> None:
    kind = disk.fault(method)
    if kind == "hang":
        return
    code, text, answer = "OK", "", b""
    try:
        if kind == "refuse":
            raise GrpcStatusError("RESOURCE_EXHAUSTED", "the disk is on fire: 100%")
        if method not in CSI_METHODS:
            raise GrpcStatusError("UNIMPLEMENTED", method)
        asked, told = CSI_METHODS[method]
        found = {} if kind == "lie" else disk.answer(method, decode(asked, body))
        if kind == "lose":
            return
        answer = encode(told, found)
    except GrpcStatusError as error:
        code, text = error.args
    except (OSError, subprocess.CalledProcessError) as error:
        code, text = "INTERNAL", str(error)
    http.send_headers(id, [(":status", "200"), ("content-type", "application/grpc")])
    if code == "OK":
        http.send_data(id, b"\0" + len(answer).to_bytes(4, "big") + answer)
    message = text.replace("%", "%25")
    http.send_headers(
        id, [("grpc-status", str(GRPC_STATUS_CODES.index(code))), ("grpc-message", message)], end_stream=True
    )


async def run(path: str, disk: SharedDisk, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """Serve on a Unix socket until canceled."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
    socket = trio.socket.socket(trio.socket.AF_UNIX)
    await socket.bind(path)
    socket.listen()
    await trio.serve_listeners(
        lambda stream: serve(stream, disk), [trio.SocketListener(socket)], task_status=_ValuelessTaskStatus(task_status)
    )


class _ValuelessTaskStatus:
    """A task status wrapper that reports startup without passing on the listeners."""

    def __init__(self, status: trio.TaskStatus[None]) -> None:
        self._status = status

    def started(self, value: object = None) -> None:
        self._status.started()


if __name__ == "__main__":
    socket_path, directory, node_id, *service = sys.argv[1:]
    trio.run(run, socket_path, SharedDisk(Path(directory), node_id, *service))
