"""The default places of a node's files. A small module, for commands that must start fast."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from swarm.ports.storage.default_paths import ROOT_STATE, default_state_path
from swarm.ports.storage.default_paths import SOCKET_NAME as SOCKET_NAME

LOG_NAME, NODE_FILE = "swarm.log", "node.json"
LEFT_RAFT_FILE, LEAVING_FILE = "left-raft", "leaving"
DOCKER_SOCKET_NAME = "docker.sock"
CONTAINERS_SOCKET = "api/docker.sock"
"""The same API for containers, which mount the directory."""
SOCKETS, MOUNTS = "csi", "volumes"
"""Directories: the sockets of volumes' drivers, and what these mount."""
NO_SOCKET = "none"
"""The value of --docker-socket that turns Docker's API off."""
CLUSTER_MOUNTS, ENGINE_MOUNTS = "cluster", "engine"
"""The values of --docker-mounts."""
ROOT_STATE_DIR = Path(ROOT_STATE)


def default_state_dir() -> Path:
    """The directory of `default_state_path`."""
    return Path(default_state_path())


def state_dir_flag(root: Path) -> str:
    """The flag that a suggested command needs for the node in this directory; empty for the default directory."""
    return "" if root == default_state_dir() else f" --state-dir {shlex.quote(str(root))}"


def way_to_start(socket: str) -> str:
    """Advice on how to start the daemon for this socket. Beside an existing node, a plain `swarm up` would create a new
    cluster."""
    root = Path(socket).parent
    if os.path.exists(root / NODE_FILE):
        return f"start it with `swarm up{state_dir_flag(root)} --detach`, or name another one's socket with --socket"
    return "start one with `swarm up`, or name its socket with --socket"
