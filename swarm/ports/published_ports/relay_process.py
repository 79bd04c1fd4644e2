"""Starts the relay process and sends it the destinations of published ports.

The relay is a separate process so that its traffic does not slow down the daemon. It is started for the first port, and
restarted by the next call if it has exited. After `close`, or when the daemon exits, it keeps running until its
connections are finished.
"""

from __future__ import annotations

import json
import os
import socket
import sys
from collections.abc import Mapping, Sequence

import trio

from swarm.ports.published_ports.relay import CONTROL_FD
from swarm.ports.published_ports.reservations import ProtocolPort
from swarm.ports.system import processes
from swarm.ports.system.processes import SpawnRequest

_RECEIVE_BUFFER_BYTES = 1 << 16


class RelayProcess:
    """A handle to the relay process, which serves either all clients or only IPv6 clients."""

    def __init__(self, *, is_ipv6_only: bool = False) -> None:
        self._options = ("ipv6",) if is_ipv6_only else ()
        self._control_socket: trio.SocketStream | None = None
        """The control socket to the process, or None if no process is running."""
        self._destinations: dict[ProtocolPort, Sequence[str]] = {}
        self._is_needed = False
        """True if any port has to be served."""
        self._request_lock = trio.Lock()

    async def set_destinations(self, destinations: Mapping[ProtocolPort, Sequence[str]]) -> dict[ProtocolPort, str]:
        """Serve exactly these ports, forwarding each to its addresses, such as `127.0.0.1:8080`.

        Return the error for each port that could not be served, usually because another program is using it. The next
        call retries those ports.
        """
        self._is_needed = bool(destinations)
        if self._control_socket is None:
            if not destinations:
                return {}
            await self._start_relay_process()
        changes: dict[ProtocolPort, Sequence[str] | None] = dict.fromkeys(
            self._destinations.keys() - destinations.keys()
        )
        changes.update(
            {port_key: to for port_key, to in destinations.items() if self._destinations.get(port_key) != to}
        )
        if not changes:
            return {}
        ports_by_name = {f"{protocol} {port}": (protocol, port) for protocol, port in changes}
        answer = await self._send_command({name: changes[port_key] for name, port_key in ports_by_name.items()})
        if answer is None:
            return dict.fromkeys(ports_by_name.values(), "the port relay process has exited")
        refused = {ports_by_name[name]: reason for name, reason in answer.items()}
        self._destinations = {port_key: to for port_key, to in destinations.items() if port_key not in refused}
        return refused

    async def is_alive(self) -> bool:
        """Return True if the process responds, or if no process is needed."""
        if not self._is_needed or self._control_socket is None:
            await trio.lowlevel.checkpoint()
            return not self._is_needed
        return await self._send_command({}) is not None

    async def close(self) -> None:
        """Release all ports."""
        self._is_needed = False
        await self._disconnect()

    async def _disconnect(self) -> None:
        self._destinations.clear()
        link, self._control_socket = self._control_socket, None
        if link is not None:
            await link.aclose()

    async def _start_relay_process(self) -> None:
        parent_socket, child_socket = socket.socketpair()
        with child_socket:
            command = (sys.executable, "-m", "swarm.ports.published_ports.relay", *self._options)
            descriptors = {2: 2, CONTROL_FD: child_socket.fileno()}
            pid = processes.spawn(SpawnRequest(command, os.environ, descriptors, is_protected=True))
        self._control_socket = trio.SocketStream(trio.socket.from_stdlib_socket(parent_socket))
        started = processes.stat(pid)
        if started is not None:  # it forks the relay and exits, so the daemon does not have to reap the relay
            await processes.wait_for_exit(started.id)
        processes.reap(pid)

    async def _send_command(self, changes: Mapping[str, Sequence[str] | None]) -> dict[str, str] | None:
        """Send a command and return the reply, or None if the process has exited."""
        assert self._control_socket is not None, "the relay process must be running"
        answer = b""
        try:
            async with self._request_lock:
                await self._control_socket.send_all(json.dumps(changes).encode() + b"\n")
                while not answer.endswith(b"\n"):
                    more = await self._control_socket.receive_some(_RECEIVE_BUFFER_BYTES)
                    if not more:
                        raise trio.BrokenResourceError
                    answer += more
            refused: dict[str, str] = json.loads(answer)
            return refused
        except (trio.BrokenResourceError, trio.ClosedResourceError, ValueError):
            await self._disconnect()
            return None
