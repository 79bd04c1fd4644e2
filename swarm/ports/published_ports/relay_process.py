"""Starts the relay, and sends it the destinations of published ports.

It is a separate process, so that traffic does not slow the daemon down. It is started with the first port, and again by
the next call if it has ended. After `close`, or the end of the daemon, it finishes its connections.
"""

from __future__ import annotations

import json
import os
import socket
import sys
from collections.abc import Mapping, Sequence

import trio

from swarm.ports.published_ports.relay import DESCRIPTOR
from swarm.ports.published_ports.reservations import Place
from swarm.ports.system import processes
from swarm.ports.system.processes import Spawn

_LINE_BYTES = 1 << 16


class RelayProcess:
    """The relay for all clients, or for those that come by IPv6."""

    def __init__(self, *, is_ipv6_only: bool = False) -> None:
        self._options = ("ipv6",) if is_ipv6_only else ()
        self._link: trio.SocketStream | None = None
        """The socket to the process. None if there is no process."""
        self._led: dict[Place, Sequence[str]] = {}
        self._is_needed = False
        """Whether any port has to be served."""
        self._asking = trio.Lock()

    async def lead(self, places: Mapping[Place, Sequence[str]]) -> dict[Place, str]:
        """Serve these places and no others; each leads to addresses such as `127.0.0.1:8080`.

        Returns the error for each port that could not be served, usually because another program has it. The next call
        tries them again.
        """
        self._is_needed = bool(places)
        if self._link is None:
            if not places:
                return {}
            await self._start()
        changes: dict[Place, Sequence[str] | None] = dict.fromkeys(self._led.keys() - places.keys())
        changes.update({place: to for place, to in places.items() if self._led.get(place) != to})
        if not changes:
            return {}
        named = {f"{protocol} {port}": (protocol, port) for protocol, port in changes}
        answer = await self._ask({name: changes[place] for name, place in named.items()})
        if answer is None:
            return dict.fromkeys(named.values(), "the relay has ended")
        refused = {named[name]: why for name, why in answer.items()}
        self._led = {place: to for place, to in places.items() if place not in refused}
        return refused

    async def is_alive(self) -> bool:
        """Whether the process answers, if there has to be one."""
        if not self._is_needed or self._link is None:
            await trio.lowlevel.checkpoint()
            return not self._is_needed
        return await self._ask({}) is not None

    async def close(self) -> None:
        """Give up all ports."""
        self._is_needed = False
        await self._end()

    async def _end(self) -> None:
        self._led.clear()
        link, self._link = self._link, None
        if link is not None:
            await link.aclose()

    async def _start(self) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            command = (sys.executable, "-m", "swarm.ports.published_ports.relay", *self._options)
            pid = processes.spawn(Spawn(command, os.environ, {2: 2, DESCRIPTOR: theirs.fileno()}))
        self._link = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
        started = processes.stat(pid)
        if started is not None:  # it forks the relay and exits, so the daemon need not reap the relay
            await processes.ended(started.id)
        processes.reap(pid)

    async def _ask(self, changes: Mapping[str, Sequence[str] | None]) -> dict[str, str] | None:
        """The answer; None if the process has ended."""
        assert self._link is not None, "it was started"
        answer = b""
        try:
            async with self._asking:
                await self._link.send_all(json.dumps(changes).encode() + b"\n")
                while not answer.endswith(b"\n"):
                    more = await self._link.receive_some(_LINE_BYTES)
                    if not more:
                        raise trio.BrokenResourceError
                    answer += more
            refused: dict[str, str] = json.loads(answer)
            return refused
        except (trio.BrokenResourceError, trio.ClosedResourceError, ValueError):
            await self._end()
            return None
