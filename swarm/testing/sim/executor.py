"""Wraps the executors of a simulated host for one incarnation of its daemon. Tasks keep running after the daemon exits.

As in `disk.py`, any call that an incarnation makes after its crash blocks forever.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping

from swarm.executors.attach import SupportsAttach
from swarm.executors.base import Controller, Executor, LogLine, LogOptions, Workload
from swarm.executors.capabilities import (
    LoadBalancing,
    Networking,
    PrefetchesImages,
    SeesConnections,
    SeesTaskProcesses,
    SupportsSurvey,
)
from swarm.executors.exec import SupportsExec
from swarm.executors.health import MonitorsHealth, ReportsAddresses
from swarm.executors.host_checks import ChecksHost, CreatesDirectories
from swarm.executors.leased import GracefulLeasing, Leasing
from swarm.executors.measuring import Measuring
from swarm.executors.port_forward import SupportsPortForward
from swarm.executors.restart import SupportsRestart
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.specs import NodeDescription
from swarm.testing.sim.images import SharingExecutor
from swarm.testing.sim.net import DaemonIncarnation, make_revocable_method


class SimController:
    """An `executors.base.Controller` wrapper that is bound to one daemon incarnation."""

    prepare = make_revocable_method(Controller.prepare)
    start = make_revocable_method(Controller.start)
    wait = make_revocable_method(Controller.wait)
    shutdown = make_revocable_method(Controller.shutdown)
    terminate = make_revocable_method(Controller.terminate)
    run_program = make_revocable_method(SupportsExec.run_program)
    connect_to_port = make_revocable_method(SupportsPortForward.connect_to_port)
    attach = make_revocable_method(SupportsAttach.attach)
    has_health_check = make_revocable_method(SupportsSurvey.has_health_check)
    observe_server = make_revocable_method(SupportsSurvey.observe_server)
    survey_volumes = make_revocable_method(SupportsSurvey.survey_volumes)
    copy = make_revocable_method(SupportsExec.copy)
    file_stat = make_revocable_method(SupportsExec.file_stat)
    remove = make_revocable_method(Controller.remove)
    _restart = make_revocable_method(SupportsRestart.restart)

    def __init__(self, inner: Controller, life: DaemonIncarnation) -> None:
        self._inner = inner
        self._life = life
        if isinstance(inner, ReportsAddresses):
            self.report_addresses_to = inner.report_addresses_to
        if isinstance(inner, SupportsRestart):
            self.is_running, self.restart = inner.is_running, self._restart
        if isinstance(inner, MonitorsHealth):
            self.health_monitor = inner.health_monitor

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        return self._inner.logs(options)


class SimExecutor:
    """An `executors.base.Executor` wrapper that is bound to one daemon incarnation. Its tasks outlive the incarnation."""

    known_tasks = make_revocable_method(Executor.known_tasks)
    discard = make_revocable_method(Executor.discard)
    _lease = make_revocable_method(Leasing.lease)
    _end_lease = make_revocable_method(Leasing.end_lease)
    _schedule_stop_signal = make_revocable_method(GracefulLeasing.schedule_stop_signal)

    def __init__(self, inner: Executor, life: DaemonIncarnation) -> None:
        self.kind = inner.kind
        self._inner = inner
        self._life = life
        if isinstance(inner, Measuring):
            self.consumption, self.answer = inner.consumption, inner.answer
        if isinstance(inner, SeesTaskProcesses):
            self.is_task_running = inner.is_task_running
        if isinstance(inner, ChecksHost):
            self.check_paths, self.check_tasks = inner.check_paths, inner.check_tasks
        if isinstance(inner, CreatesDirectories):
            self.create_directories = inner.create_directories
        if isinstance(inner, Leasing):
            self.since_boot, self.lease, self.end_lease = inner.since_boot, self._lease, self._end_lease
        if isinstance(inner, GracefulLeasing):
            self.schedule_stop_signal, self.read_lease_deadline = self._schedule_stop_signal, inner.read_lease_deadline

    async def describe(self, base: NodeDescription) -> NodeDescription:
        return await self._inner.describe(base)

    def controller(self, workload: Workload) -> SimController:
        return SimController(self._inner.controller(workload), self._life)

    async def run(self) -> None:
        await self._inner.run()


class SimNetworkedExecutor(SimExecutor):
    """A `SimExecutor` whose tasks can use the cluster's networks."""

    def __init__(self, inner: Executor, networking: Networking, life: DaemonIncarnation) -> None:
        super().__init__(inner, life)
        self._networking = networking
        if isinstance(networking, SeesConnections):
            self.connections = networking.connections

    async def connect(self, place: NodeNetwork, peers: frozenset[str]) -> None:
        await self._life.check()
        await self._networking.connect(place, peers)

    async def disconnect(self, number: int) -> None:
        await self._life.check()
        await self._networking.disconnect(number)

    async def connected(self) -> frozenset[int]:
        await self._life.check()
        return await self._networking.connected()


class SimBalancingExecutor(SimNetworkedExecutor):
    """A `SimNetworkedExecutor` that also supports virtual IPs for services."""

    def __init__(
        self, inner: Executor, networking: Networking, balancing: LoadBalancing, life: DaemonIncarnation
    ) -> None:
        super().__init__(inner, networking, life)
        self._balancing = balancing

    async def balance(self, place: NodeNetwork, services: Mapping[str, Collection[str]]) -> None:
        await self._life.check()
        await self._balancing.balance(place, services)


class SimSharingExecutor(SimBalancingExecutor):
    """A `SimBalancingExecutor` that also shares its images with other nodes."""

    prefetch_image = make_revocable_method(PrefetchesImages.prefetch_image)

    def __init__(self, inner: SharingExecutor, life: DaemonIncarnation) -> None:
        super().__init__(inner, inner, inner, life)
        self.mover = inner.mover
        self.engine_socket = inner.engine_socket
        self.inventory = inner.inventory
        self.use_images = inner.use_images

    def confine_to_machine(self) -> None:
        """Do nothing, because simulated containers send no packets. See `ConfinesRehearsals`."""
