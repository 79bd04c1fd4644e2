"""Finds the directories in which a local Docker Engine stores its images.

The classic store is in the engine's data directory. The containerd store is in containerd's, which the engine's
`data-root` setting does not move and which the engine does not report. So this module asks containerd itself.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarm.csi.errors import CsiCallError
from swarm.csi.protobuf import STRING_MAP_SCHEMA, MessageSchema, decode, encode

CONTAINERD_STORE_STATUS = ["driver-type", "io.containerd.snapshotter.v1"]
"""The entry in the engine's `DriverStatus` that identifies the containerd store."""
SYSTEM_CONTAINERD_DIRECTORY = "/var/lib/containerd"
SYSTEM_CONTAINERD_SOCKETS = ("/run/containerd/containerd.sock", "/var/run/containerd/containerd.sock")
PLUGINS_METHOD = "/containerd.services.introspection.v1.Introspection/Plugins"
PLUGINS_REQUEST_SCHEMA: MessageSchema = {"filters": (1, [str])}
PLUGINS_REPLY_SCHEMA: MessageSchema = {"plugins": (1, [{"exports": (5, STRING_MAP_SCHEMA)}])}
CONTAINERD_TIMEOUT_S = 2.0


class ImageStoreLocator:
    """Locates one engine's image store, and remembers containerd's answer until the engine's configuration changes."""

    def __init__(self) -> None:
        self._answers: dict[tuple[str, str, str], tuple[str, ...]] = {}

    async def find_directories(self, info: Mapping[str, Any]) -> tuple[str, ...]:
        """Return the directories that hold the images of the engine whose system information is `info`."""
        root, driver = str(info.get("DockerRootDir") or "/"), str(info.get("Driver") or "")
        if CONTAINERD_STORE_STATUS not in (info.get("DriverStatus") or ()):
            return (root,)
        socket = str((info.get("Containerd") or {}).get("Address") or "")
        key = root, driver, socket
        if socket and key not in self._answers and (found := await _fetch_plugin_roots(socket, driver)):
            self._answers = {key: found}
        # Engines before version 27 do not name the socket, and only root may use it. Without an answer, guess: a socket
        # other than the system's normally belongs to the engine's own containerd, whose files are in `root`.
        default = SYSTEM_CONTAINERD_DIRECTORY if socket in ("", *SYSTEM_CONTAINERD_SOCKETS) else root
        return self._answers.get(key, (default,))


async def _fetch_plugin_roots(socket: str, snapshotter: str) -> tuple[str, ...]:
    """Return containerd's directories for blobs and for unpacked layers, or nothing if containerd does not answer."""
    from swarm.csi.unary import call  # loads an HTTP/2 library, which a node with the classic store does not need

    filters = ["type==io.containerd.content.v1", f"type==io.containerd.snapshotter.v1,id=={snapshotter}"]
    request = encode(PLUGINS_REQUEST_SCHEMA, {"filters": filters})
    try:
        reply = decode(PLUGINS_REPLY_SCHEMA, await call(socket, PLUGINS_METHOD, request, CONTAINERD_TIMEOUT_S))
    except (CsiCallError, ValueError):
        return ()
    return tuple([root for plugin in reply["plugins"] if (root := plugin["exports"].get("root"))])
