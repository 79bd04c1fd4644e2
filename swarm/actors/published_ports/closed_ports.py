"""Finds the tasks on this node that do not accept connections on the port to which a route sends requests.

A new task is probed until it accepts one connection, and never afterward, so that a healthy application does not log a
stream of empty connections. A task that starts listening within `REPORT_DELAY_S` seconds is never reported, and so
causes no write to the store.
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
        """Return up to `REPORTED_PORTS_MAX` sorted (task ID, port) pairs, for `NodeDescription.closed_ports`."""
        return tuple(sorted({(task_id, port) for task_id, port, _ in self.targets})[:REPORTED_PORTS_MAX])


class ClosedPortMonitor:
    """A monitor that runs a probe job for each local task behind a hidden port, which is the routing mesh port through
    which the proxies reach a routed service. `on_change` is called when `report` changes.
    """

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
        for target in sorted(report.targets):  # left by an instance of the actor that crashed
            self._clear(target)

    def set_backends(self, port: PortKey, local_backends: Iterable[Backend]) -> None:
        """Start probing the new tasks in `local_backends`, and stop probing the tasks that are no longer behind the
        routing mesh port `port`. If `port` is a published port rather than a route's hidden port, no task is probed.
        """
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
                # If the task was removed during the probe, this job has been cancelled. Exit before adding the entry,
                # because nothing would remove it later.
                await trio.lowlevel.checkpoint_if_cancelled()
                self._report.targets.add(target)
                self._on_change()
            await trio.sleep(delay_s)
        self._clear(target)

    def _clear(self, target: _ProbeTarget) -> None:
        if target in self._report.targets:
            self._report.targets.remove(target)
            self._on_change()
