"""Finds the tasks on this node that accept no connections at the port of a route.

A new task is probed until it accepts one connection, and never afterward, so that a healthy application does not log a
stream of empty connections. A task that listens within `REPORT_DELAY_S` is never reported, and costs no store write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import count
from typing import TypeAlias

import trio
from attrs import define, field

from swarm.actors.published_ports.exclusions import PROCESS_PROBE_ADDRESS
from swarm.backoff import compute_backoff_delay_s
from swarm.plan.published_ports.entries import Backend, PortKey
from swarm.ports.published_ports.data_plane import DataPlane

REPORT_DELAY_S = 1.0
"""Seconds for which a port must stay closed before it is reported."""
RETRY_S, RETRY_S_MAX = 0.25, 2.0
"""The initial and maximum delay between two probes of a closed port, in seconds."""
REPORTED_PORTS_MAX = 100
"""The maximum number of closed ports to report, since the node description has a size limit."""

_ProbeTarget: TypeAlias = tuple[str, int, str]
"""A task's ID, the port on which it should listen, and its address."""


@define
class ClosedPortReport:
    """The closed ports that the `mesh` actor has found, for the agent to put in the node description."""

    targets: set[_ProbeTarget] = field(factory=set)

    def list_ports(self) -> tuple[tuple[str, int], ...]:
        """Return the value of `NodeDescription.closed_ports`."""
        return tuple(sorted({(task_id, port) for task_id, port, _ in self.targets})[:REPORTED_PORTS_MAX])


class ClosedPortMonitor:
    """Runs one probe job for each local task behind a hidden port. `on_change` is called when `report` changes."""

    def __init__(
        self,
        data_plane: DataPlane,
        report: ClosedPortReport,
        start_job: Callable[..., trio.CancelScope],
        on_change: Callable[[], None],
    ) -> None:
        self._plane = data_plane
        self._report = report
        self._start_job = start_job
        self._on_change = on_change
        self._probes: dict[PortKey, dict[_ProbeTarget, trio.CancelScope]] = {}
        """The probes of each hidden port. A finished probe keeps its entry, so that its task is not probed again."""
        for target in tuple(report.targets):  # left by an instance of the actor that crashed
            self._clear(target)

    def set_backends(self, port: PortKey, local_backends: Iterable[Backend]) -> None:
        """Set this node's tasks behind a port of the mesh. Published ports are ignored."""
        before = self._probes.pop(port, {})
        targets = [
            (backend.id, mapping.target, backend.address or PROCESS_PROBE_ADDRESS)
            for backend in local_backends
            for mapping in backend.hidden
            if mapping.key == port
        ]
        if targets:
            self._probes[port] = {
                target: before.pop(target) if target in before else self._start_job(self._probe, target)
                for target in targets
            }
        for target, probe in before.items():
            probe.cancel()
            self._clear(target)

    async def _probe(self, target: _ProbeTarget) -> None:
        _, port, address = target
        report_at = trio.current_time() + REPORT_DELAY_S
        for failures in count(1):
            if await self._plane.is_listening(address, port):
                break
            left_s = report_at - trio.current_time()
            delay_s = compute_backoff_delay_s(RETRY_S, RETRY_S_MAX, failures)
            if left_s > 0:
                delay_s = min(delay_s, left_s)
            elif target not in self._report.targets:
                # The task may have been removed during the probe, and nothing would clear its entry again.
                await trio.lowlevel.checkpoint_if_cancelled()
                self._report.targets.add(target)
                self._on_change()
            await trio.sleep(delay_s)
        self._clear(target)

    def _clear(self, target: _ProbeTarget) -> None:
        if target in self._report.targets:
            self._report.targets.remove(target)
            self._on_change()
