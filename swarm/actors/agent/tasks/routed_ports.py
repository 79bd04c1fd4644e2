"""Watches the ports of one task to which routes lead: whether they accept connections while the task runs, and whether
requests are still open when it is about to stop. `plan/nodes/readiness.py` interprets the probes.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence

import trio

from swarm.actors.published_ports.exclusions import PROCESS_PROBE_ADDRESS
from swarm.executors.base import Workload
from swarm.model.ids import TaskId
from swarm.model.objects import TaskStatus
from swarm.model.published_ports import list_hidden_ports
from swarm.model.readiness import Listener, Readiness, compute_request_drain_s, list_routed_ports
from swarm.model.states import PortProtocol
from swarm.plan.nodes.readiness import ProbeResult, advance_readiness, compute_probe_interval_s, needs_diagnosis
from swarm.plan.published_ports.entries import MeshTable, PortMapping
from swarm.ports.clock import Clock
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.data_plane import DataPlane

log = logging.getLogger("swarm.task")

RECHECKS, RECHECK_DELAY_S = 2, 0.5
"""The number of further probes that must fail before a ready task becomes unready, and the pause before each."""
REQUEST_POLL_INTERVAL_S = 0.25
SOLE_TASK_DRAIN_S = 3.0
"""Seconds for which a task may finish its requests if its route has no other task. New requests are waiting for its
successor meanwhile, and the proxy holds them for only a limited time.
"""


class RoutedPorts:
    """The routed ports of one task. `table` is the node's copy of the routing mesh, which this class only reads.
    `unroute` removes a stopping task from the mesh, so that the proxies can no longer ask for its version.
    """

    def __init__(
        self,
        workload: Workload,
        plane: DataPlane,
        table: MeshTable,
        clock: Clock,
        unroute: Callable[[TaskId], Awaitable[None]],
    ) -> None:
        self._workload = workload
        self._plane = plane
        self._table = table
        self._clock = clock
        self._unroute = unroute
        self.ports = list_routed_ports(workload.spec)
        self._answered: set[int] = set()
        """The ports that have answered a request."""
        self._mappings = [
            PortMapping(port.published, port.target, PortProtocol.TCP) for port in list_hidden_ports(workload.spec)
        ]

    async def watch_readiness(self, status: TaskStatus, report: Callable[[Readiness], Awaitable[None]]) -> None:
        """Probe the running task until canceled, and call `report` whenever its readiness changes."""
        current = status.readiness
        while True:
            result = await self._probe(status, current)
            readiness = advance_readiness(self._workload.spec, current, result)
            if readiness is not None and readiness != current:
                current = readiness
                await report(readiness)
            await trio.sleep(compute_probe_interval_s(current, self._clock.now()))

    async def _probe(self, status: TaskStatus, current: Readiness | None) -> ProbeResult:
        address = status.published_at or PROCESS_PROBE_ADDRESS
        # Only a starting task is sent requests, so that probes do not fill the program's log.
        if current is None or current.was_ready:
            self._answered.update(self.ports)
        closed = [port for port in self._list_probed_ports(current) if not await self._is_open(address, port)]
        for _ in range(RECHECKS):
            if closed and (current is None or current.is_ready):
                await trio.sleep(RECHECK_DELAY_S)
                closed = [port for port in closed if not await self._plane.is_listening(address, port)]
        listeners: list[Listener] = []
        if closed and needs_diagnosis(current, self._clock.now()):
            # A task without an address of its own shares the host's sockets, most of which belong to other programs.
            found = await self._plane.list_listeners(status.pid)
            listeners = [it for it in found if status.published_at or it.port in closed]
        is_waiting = not closed and current is not None and not current.is_ready
        return ProbeResult(self._clock.now(), tuple(closed), tuple(listeners), is_waiting and self._has_only_rivals())

    def _list_probed_ports(self, current: Readiness | None) -> Sequence[int]:
        """Return the ports to which routes still lead. Removing a route replaces no task, so its spec keeps the route."""
        if current is not None and not current.was_ready and not self._table.has_entry(self._workload.task_id):
            return self.ports  # the table may be older than the task
        service_id = self._workload.service_id
        return sorted({it.target for it in self._mappings if not self._table.is_withdrawn(it.key, service_id)})

    async def _is_open(self, address: str, port: int) -> bool:
        if port in self._answered:
            return await self._plane.is_listening(address, port)
        host = next(route.host for route in self._workload.spec.routes if route.port == port)
        if await self._plane.is_responding(address, port, host.replace("*", "www")):
            self._answered.add(port)
        return port in self._answered

    def _has_only_rivals(self) -> bool:
        """Return True if the task's routes have ready tasks, and none of them has this task's revision."""
        if not self._table.has_full_state:
            return True  # the daemon has just started, which must not end a trial
        serving = [it for mapping in self._mappings for it in self._table.list_ready_backends(mapping.key)]
        return bool(serving) and all(it.revision != self._workload.revision for it in serving)

    async def wait_for_open_requests(self, status: TaskStatus) -> None:
        """Wait, for a limited time, until the proxies have no connection to the task. They close idle ones by themselves."""
        await self._unroute(self._workload.task_id)  # during its stop delay, the task still served scripts and styles
        began_s = trio.current_time()
        try:
            while await self._plane.has_open_connections(status.published_at, self._mappings):
                is_missed = any(self._table.is_unserved(mapping.key) for mapping in self._mappings)
                limit_s = SOLE_TASK_DRAIN_S if is_missed else compute_request_drain_s(self._workload.spec)
                if trio.current_time() - began_s >= limit_s:
                    log.info("stopping task %s, which still has open requests after %g s", self._workload.name, limit_s)
                    return
                await trio.sleep(REQUEST_POLL_INTERVAL_S)
        except LinkError as error:
            log.warning("stopping task %s without waiting for its open requests: %s", self._workload.name, error)
