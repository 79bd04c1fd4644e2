"""The default paths of a node's files. The module is kept small so that commands start quickly."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from swarm.ports.storage.default_paths import ROOT_STATE_PATH, default_state_path
from swarm.ports.storage.default_paths import SOCKET_NAME as SOCKET_NAME

LOG_NAME, NODE_FILE = "swarm.log", "node.json"
OLD_LOG_NAME = "swarm.log.1"
START_SOCKET_NAME = "start.sock"
"""The socket on which `--detach` passes its options to the daemon that systemd starts."""
RECOVERY_FILE = "pki/recovery"
LEFT_RAFT_FILE, LEAVING_FILE = "left-raft", "leaving"
HELD_VERSION_FILE = "held-version"
FINALIZING_FILE = "finalizing"
"""The marker that `swarm cluster upgrade --finalize` keeps while it runs. The daemon does not read it."""
UNDONE_FILE = "pki/undone"
"""The digest of the program to which `swarm cluster upgrade --undo` has returned. The daemon does not read it. It is in
`pki`, which that program's `swarm leave` erases too. An unknown file would keep it from reusing the state directory.
"""
PROGRESS_FILE = "pki/upgrade-progress"
"""The digest of the program with which an unfinished upgrade has restarted the node. See `UNDONE_FILE` for the place."""
UPGRADE_BACKUP_PATH = "/var/backups/swarm/before-upgrade.backup"
"""The backup that `swarm cluster upgrade` leaves on one manager, for a downgrade."""
PROXY_LOG_NAME, OLD_PROXY_LOG_NAME = "proxy.log", "proxy.log.1"
"""The file names of the current and the rotated log of an ingress node's proxy."""
DOCKER_SOCKET_NAME = "docker.sock"
RESTIC_CACHE = "restic-cache"
CONTAINERS_SOCKET = "api/docker.sock"
"""The path of the Docker API socket that is provided to containers. Containers mount the directory that contains the
socket.
"""
SOCKETS, MOUNTS = "csi", "volumes"
"""The directories for CSI plugin sockets and for CSI volume mounts."""
DOCKER_SOCKET_DISABLED = "none"
"""The value of --docker-socket that disables the Docker API."""
CLUSTER_MOUNTS, ENGINE_MOUNTS = "cluster", "engine"
"""The values of --docker-mounts."""
ROOT_STATE_DIR = Path(ROOT_STATE_PATH)


def default_state_dir() -> Path:
    """Return `default_state_path` as a `Path`."""
    return Path(default_state_path())


def format_state_dir_flag(root: Path) -> str:
    """Return the `--state-dir` flag to include in a suggested command, or an empty string for the default directory."""
    return "" if root == default_state_dir() else f" --state-dir {shlex.quote(str(root))}"


def format_start_advice(socket: str) -> str:
    """Return advice on how to start the daemon for this socket.

    For an existing node the advice includes its state directory, since a plain `swarm up` would create a new cluster.
    """
    root = Path(socket).parent
    if not os.path.exists(root / NODE_FILE):
        if root == default_state_dir():
            return _format_workstation_advice()
        return (
            "create a node with `swarm up --detach` or `swarm join`, or specify a running daemon's socket with --socket"
        )
    from swarm.ports.service_manager import find_unit, format_command

    unit, systemctl = find_unit(root), format_command("systemctl")
    if unit is not None and unit.is_waiting_to_restart:
        return f"it has failed, and systemd is restarting it; `{format_command('journalctl')} -u swarm` shows why"
    if unit is not None and unit.is_busy:
        return f"systemd is starting or stopping it; try again shortly, or see `{systemctl} status swarm`"
    command = f"swarm up{format_state_dir_flag(root)} --detach" if unit is None else f"{systemctl} start swarm"
    return f"start it with `{command}`, or specify another daemon's socket with --socket"


def _format_workstation_advice() -> str:
    """Return advice for a machine that is not a node, and on which no login is selected."""
    from swarm.ports.storage import user_logins

    try:
        names = user_logins.list_contexts()
    except OSError:  # as with another user's home directory, under sudo or su
        names = []
    if names:
        name = shlex.quote(names[0]) if len(names) == 1 else "NAME"
        return f"no login is selected: run `swarm context use {name}`; `swarm context ls` lists the saved ones"
    return (
        "you are not logged in to a cluster: create one with `swarm setup root@SERVER`, log in to one with `swarm login`, "
        "or start one on this machine with `swarm up --detach`"
    )
