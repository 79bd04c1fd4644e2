"""Defines the optional interface through which `swarm port-forward` connects to a task's TCP ports."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

import trio

from swarm.executors.base import ExecutorError
from swarm.ports.system.task_ports import connect_to_first

LOOPBACK_ADDRESSES = ("127.0.0.1", "::1")


@runtime_checkable
class SupportsPortForward(Protocol):
    """The interface of a controller that can connect to the ports of its running task."""

    async def connect_to_port(self, port: int) -> trio.abc.HalfCloseableStream:
        """Open a TCP connection to a port, as a program inside the task would. Raises `ExecutorError`."""
        ...


async def connect_to_task(addresses: Sequence[str], port: int, netns: int | None = None) -> trio.SocketStream:
    """Connect to the first of a task's addresses that accepts. Raises `ExecutorError`.

    `netns` is a descriptor of the network namespace to connect from, or None for the daemon's own.
    """
    try:
        return await connect_to_first(addresses, port, netns)
    except ConnectionRefusedError:
        raise ExecutorError(f"nothing in the task accepts connections on port {port}") from None
    except OSError as error:
        raise ExecutorError(f"cannot connect to port {port} of the task: {error.strerror or error}") from None
