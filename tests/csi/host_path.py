"""Implements a node-local CSI plugin for tests. It answers as csi-driver-host-path does with `--enable-attach` and
`--check-volume-lifecycle`; `test_deployments.py` lists the calls on which the two were compared.

    python -m tests.csi.host_path SOCKET DIRECTORY NODE

Each node has its own directory. The plugin forgets its volumes when it exits. Publishing a volume requires root.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio

from tests.csi.shared_disk import GrpcStatusError, SharedDisk, bind_directory, run, unbind_directory

TOPOLOGY_KEY = "topology.hostpath.csi/node"


class HostPath(SharedDisk):
    """The plugin of one node, which knows only the volumes that it has created itself."""

    def __init__(self, root: Path, node: str) -> None:
        super().__init__(root, node)
        self._topology = {"segments": {TOPOLOGY_KEY: node}}
        self._states: dict[str, set[str]] = {}
        """The steps that each volume has completed: "attached", "staged" and "published"."""

    def describe_node(self) -> dict[str, Any]:
        return {"node_id": self.node, "accessible_topology": self._topology}

    def _at_storage(self, name: str, id: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        if name == "CreateVolume":  # the requested topology is ignored
            id = f"{self.node}-{id}"
            self._states.setdefault(id, set())
            (self.root / "disks" / id).mkdir(exist_ok=True)
            volume = {"volume_id": id, "volume_context": asked["parameters"], "accessible_topology": [self._topology]}
            return {"volume": volume}
        if asked.get("node_id", self.node) != self.node:
            raise GrpcStatusError("NOT_FOUND", f"this is node {self.node}")
        if name == "ControllerPublishVolume":
            self._get_state(id).add("attached")
        elif id not in self._states:
            pass  # deleting or detaching an unknown volume succeeds, even if another node has it
        elif self._states[id] - ({"attached"} if name == "ControllerUnpublishVolume" else set()):
            raise GrpcStatusError("INTERNAL", f"{id} is in use")
        elif name == "ControllerUnpublishVolume":
            self._states[id].clear()
        else:
            del self._states[id]
            shutil.rmtree(self.root / "disks" / id)
        return {}

    def _on_node(self, name: str, id: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        state = self._get_state(id)
        if name == "NodeStageVolume":  # staging mounts nothing
            if "attached" not in state:
                raise GrpcStatusError("INTERNAL", f"{id} is not attached")
            state.add("staged")
        elif name == "NodePublishVolume":
            if "staged" not in state:
                raise GrpcStatusError("FAILED_PRECONDITION", f"{id} is not staged")
            os.makedirs(asked["target_path"], exist_ok=True)
            bind_directory(str(self.root / "disks" / id), asked["target_path"])
            state.add("published")
        elif name == "NodeUnpublishVolume" and "published" in state:
            unbind_directory(asked["target_path"])
            os.rmdir(asked["target_path"])
            state.remove("published")
        elif name == "NodeUnstageVolume":
            if "published" in state:
                raise GrpcStatusError("INTERNAL", f"{id} is still published")
            state.discard("staged")
        return {}

    def _get_state(self, id: str) -> set[str]:
        if id not in self._states:
            raise GrpcStatusError("NOT_FOUND", f"there is no volume {id} on {self.node}")
        return self._states[id]


if __name__ == "__main__":
    socket_path, directory, node_id = sys.argv[1:]
    trio.run(run, socket_path, HostPath(Path(directory), node_id))
