"""Stores a context's `SshRecord` in a file of its own.

Older commands rewrite `context.json` when they renew a login, and would drop any key that they do not know. They never
touch this file, and dial the managers directly.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Callable

from swarm.model.ssh import parse_destination
from swarm.model.ssh_routes import SshRecord, parse_route
from swarm.ports.storage import disk
from swarm.ports.storage.default_paths import SSH_RECORD_FILE, get_contexts_path
from swarm.runtime.errors import ErrorCode, SwarmError


def load_record(context: str, cluster_id: str) -> SshRecord:
    """Return a context's record, which is empty if there is none for this cluster. Raises PRECONDITION if it is corrupt.

    An empty `cluster_id` accepts the record of any cluster.
    """
    path = _get_path(context)
    try:
        stored = json.loads(disk.read_bytes(path))
        if cluster_id and stored["cluster"] != cluster_id:
            return SshRecord()
        nodes = {node: parse_destination(text) for node, text in stored["nodes"].items()}
        ssh_addresses, managers = tuple(map(parse_route, stored["routes"])), tuple(map(str, stored["managers"]))
        return SshRecord(ssh_addresses, nodes, managers, bool(stored.get("has_asked")))
    except FileNotFoundError:
        return SshRecord()
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        hint = "correct the file, or delete it and run `swarm setup` or `swarm login` again"
        raise SwarmError(ErrorCode.PRECONDITION, f"{path} cannot be read: {error}", {"hint": hint}) from None


def update_record(context: str, cluster_id: str, change: Callable[[SshRecord], SshRecord]) -> None:
    """Apply a change to a context's record, and write it if it differs. Concurrent commands take turns."""
    path = _get_path(context)
    try:
        disk.make_directory(os.path.dirname(path))
        with disk.open_descriptor(os.path.dirname(path), os.O_RDONLY) as directory:
            fcntl.flock(directory, fcntl.LOCK_EX)
            before = load_record(context, cluster_id)
            if (after := change(before)) != before:
                disk.replace_bytes(path, _encode_record(after, cluster_id))
    except OSError as error:
        raise SwarmError(ErrorCode.PRECONDITION, f"cannot write {path}: {error.strerror}") from None


def _encode_record(record: SshRecord, cluster_id: str) -> bytes:
    stored = {
        "cluster": cluster_id,
        "routes": [str(ssh_address) for ssh_address in record.routes],
        "nodes": {node: str(destination) for node, destination in record.nodes.items()},
        "managers": record.managers,
        "has_asked": record.has_asked,
    }
    return json.dumps(stored, indent=2).encode()


def _get_path(context: str) -> str:
    return os.path.join(get_contexts_path(), context, SSH_RECORD_FILE)
