"""Connects to a TCP port of a container from inside its network namespace.

This needs no tool in the image and no route from the host, and it reaches ports that are bound to the container's
loopback interface. A daemon that may not enter the namespace connects to the container's own addresses instead.
"""

from __future__ import annotations

import os
from contextlib import ExitStack, suppress
from typing import Any

import trio

from swarm.executors.base import ExecutorError
from swarm.executors.docker.inspection import is_running
from swarm.executors.port_forward import LOOPBACK_ADDRESSES, connect_to_task
from swarm.ports.storage.disk import open_descriptor
from swarm.ports.system import processes
from swarm.ports.system.task_ports import can_enter_netns


async def connect_to_container(container_info: dict[str, Any] | None, port: int) -> trio.SocketStream:
    """Connect to a port of an inspected container. Raises `ExecutorError`."""
    if container_info is None or not is_running(container_info):
        raise ExecutorError("the task is not running")
    pid = container_info["State"]["Pid"]
    endpoints = (container_info["NetworkSettings"].get("Networks") or {}).values()
    addresses = [
        endpoint[key] for endpoint in endpoints for key in ("IPAddress", "GlobalIPv6Address") if endpoint.get(key)
    ]
    with ExitStack() as opened:
        netns = None
        with suppress(OSError):  # the process belongs to another user, or is not visible
            netns = opened.enter_context(open_descriptor(f"/proc/{pid}/ns/net", os.O_RDONLY))
        # The PID may be from another host or PID namespace, or may have been reused. It is verified after the namespace
        # was opened, so that the connection can never start from the namespace of some other process.
        if container_info["Id"] not in processes.read_cgroup_paths(pid):
            raise ExecutorError(
                "the node's daemon cannot see the container's process: either the task has just ended, or the daemon "
                "does not share the Docker Engine's host and PID namespace"
            )
        if netns is not None and can_enter_netns(netns):
            return await connect_to_task((*LOOPBACK_ADDRESSES, *addresses), port, netns)
    # Loopback is left out here, because it would be the host's.
    if not addresses:
        raise ExecutorError(
            "the container has no address of its own, so the node's daemon must run as root to reach it"
        )
    return await connect_to_task(addresses, port)
