"""Tracks what this node excludes from its nftables maps: ports used by other programs on the host, and tasks that do
not accept connections yet.

A task without a health check is announced as soon as it starts, before it has opened its port. Other nodes route to it
from then on, but until it accepts a connection, this node redirects their traffic to another task. As a result, no
client is refused during an update.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping

import trio

from swarm.model.states import PortProtocol
from swarm.plan.published_ports.entries import Backend, PortKey, PortMapping
from swarm.ports.published_ports.data_plane import DataPlane

log = logging.getLogger("swarm.mesh")

CONNECT_RETRY_DELAY_S = 0.025
"""Seconds to wait between connection attempts to a new task."""
PROCESS_PROBE_ADDRESS = "127.0.0.2"
"""The address used to probe plain processes on this host. It is exempt from DNAT, so a probe cannot reach another task
of the service.
"""
READINESS_TIMEOUT_S = 10.0
"""Seconds after which a task receives traffic even if no probe succeeded, since it may deliberately refuse connections
from its own node.
"""


class PortReservations:
    """The set of published ports that this node has reserved through `data_plane`. `on_change` is called when
    the set of unavailable ports changes, so that the managers can be notified.
    """

    def __init__(self, data_plane: DataPlane, on_change: Callable[[], None]) -> None:
        self._plane = data_plane
        self._on_change = on_change
        self._wanted: frozenset[PortKey] | None = frozenset()
        """The ports passed to the last `reserve` call, or None to force the next call to retry."""
        self.refused: Mapping[PortKey, str] = {}
        """The ports that are in use by another program, each with the kernel's error message."""

    def reserve(self, ports: frozenset[PortKey]) -> set[PortKey]:
        """Reserve the given ports and release all others. Return the ports that this node has started or stopped
        serving as a result.
        """
        if ports is self._wanted:
            return set()
        self._wanted = ports
        before, self.refused = self.refused, self._plane.reserve(ports)
        for protocol, number in sorted(self.refused.keys() - before.keys()):
            text = "this node cannot serve port %d/%s because another program is using it: %s"
            log.warning(text, number, protocol.value, self.refused[protocol, number])
        changes = set(before.keys() ^ self.refused.keys())
        if changes:
            self._on_change()
        return changes

    def invalidate(self) -> None:
        """Make the next `reserve` call retry all ports, since other programs may have released them."""
        self._wanted = None


class StartingBackends:
    """The tasks on this host that do not accept connections yet."""

    def __init__(self, data_plane: DataPlane) -> None:
        self._plane = data_plane
        self._excluded: set[tuple[str, PortKey]] = set()
        """The (task ID, published port) pairs that are excluded from routing because the task does not accept
        connections yet.
        """

    def add(self, backend: Backend) -> list[PortMapping]:
        """Exclude a new task from routing and return its TCP ports. The caller must call `wait_until_listening` for
        each port.
        """
        mappings = [mapping for mapping in backend.mappings if mapping.protocol is PortProtocol.TCP]
        self._excluded.update((backend.id, mapping.key) for mapping in mappings)
        return mappings

    def filter_ready(self, port: PortKey, backends: Iterable[Backend]) -> list[Backend]:
        """Return the backends of this port that are not excluded."""
        return [backend for backend in backends if (backend.id, port) not in self._excluded]

    def admit(self, backend: Backend, port: PortKey) -> None:
        """Stop excluding the task from this port."""
        self._excluded.discard((backend.id, port))

    async def wait_until_listening(self, backend: Backend, port_mapping: PortMapping) -> None:
        """Wait until the task accepts connections, or for at most `READINESS_TIMEOUT_S`."""
        with trio.move_on_after(READINESS_TIMEOUT_S):
            while True:
                if await self._plane.is_listening(backend.address or PROCESS_PROBE_ADDRESS, port_mapping.target):
                    return
                await trio.sleep(CONNECT_RETRY_DELAY_S)
