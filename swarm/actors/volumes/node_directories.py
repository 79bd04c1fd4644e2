"""Reports this node's volume directories to the leader, and lets a task start only after the leader has admitted it.

Each scan and its message happen under one lock, so an older scan never overtakes a newer one. Scans under that lock use
only cached measurements, because a stopped service may be waiting for them. The periodic scan measures beforehand,
without the lock.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import partial
from typing import NoReturn, TypeVar

import trio

from swarm.actors.agent.finder import ManagerPool
from swarm.actors.agent.tasks.volume_gate import NotAdmitted
from swarm.actors.volumes.node_space import NodeSpace, run_beside
from swarm.actors.volumes.node_stagings import NodeStagings
from swarm.actors.volumes.unused_volumes import UnusedVolumes
from swarm.executors.base import ExecutorError, Workload
from swarm.model.volumes.markers import VolumeDirectory
from swarm.model.volumes.mounts import expand_volume_names
from swarm.plan.services.in_place_restart import find_volume_obstacle
from swarm.plan.volumes.node_rules import check_start_without_leader, format_day
from swarm.ports.clock import Clock
from swarm.ports.volumes import procedures
from swarm.ports.volumes.storage import VolumeAccess, VolumeError, VolumeStorage
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volume_moves import (
    AdmitTask,
    DirectoryDeletionRequest,
    PromotionRequest,
    ReportDirectories,
    SupersedeRequest,
    TaskAdmission,
    VolumeRequests,
)

log = logging.getLogger(__name__)

T = TypeVar("T")

LEADER_ACTOR_NAME = "volume-moves"
REQUEST_TIMEOUT_S = 10.0
SCAN_INTERVAL_S = 10.0
REPORT_RETRY_DELAY_S = 2.0
"""Seconds to wait before retrying a failed report."""
REPORT_REFRESH_INTERVAL_S = 45.0
"""Seconds after which the next scan resends the report even if it is unchanged."""
ADMISSION_REQUESTS_MAX = 4
"""The maximum number of admission requests in one attempt to start a task. A promotion normally needs two."""


class NodeDirectories:
    """The component that scans, reports and modifies one node's volume directories. It implements `StartGate`."""

    def __init__(
        self,
        volume_access: VolumeAccess,
        managers: ManagerPool,
        clock: Clock,
        on_room_change: Callable[[], None] = lambda: None,
    ) -> None:
        self._access = volume_access
        self.stagings = NodeStagings(volume_access)
        self.space = NodeSpace(volume_access, on_room_change)
        self.unused_volumes = UnusedVolumes(volume_access)
        self._managers = managers
        self._clock = clock
        self._cache = procedures.ScanCache()
        self._sending = trio.Lock()
        self._wake = trio.Event()
        self._wants_report = False
        self._measured: tuple[str, ...] = ()
        self._leader_number = 0
        """A counter that is incremented whenever the stream from a leader ends."""
        self._reported_to = -1
        """The value of `_leader_number` when the last report was delivered."""
        self._sent: tuple[VolumeDirectory, ...] | None = None
        """The directory list that was last delivered to the cluster store, or None if it is unknown what the store
        received.
        """
        self._sent_at = 0.0
        self._changing_volumes: frozenset[str] = frozenset()
        """The volumes that are being moved, restored or failed over, according to the last leader."""
        self._held_back: list[str] = []
        """The volumes that `swarm cp` is writing to, with one entry for each running command."""

    @contextmanager
    def hold_back_tasks(self, volume: str) -> Iterator[None]:
        """Admit no task that mounts the volume, for the duration of the block."""
        self._held_back.append(volume)
        try:
            yield
        finally:
            self._held_back.remove(volume)

    def update_settings(self, requests: VolumeRequests) -> None:
        """Store the leader's settings for directory reports and measurements, and wake the scan loop if necessary."""
        has_changed = (requests.wants_report, requests.measured) != (self._wants_report, self._measured)
        self._wants_report, self._measured = requests.wants_report, requests.measured
        self._changing_volumes = _list_changing_volumes(requests)
        if has_changed or not self._has_reported_to_leader():
            self._wake.set()

    def handle_leader_lost(self) -> None:
        """Ensure that the next leader receives a full report."""
        self._leader_number += 1

    def _has_reported_to_leader(self) -> bool:
        return self._reported_to == self._leader_number

    async def watch(self) -> NoReturn:
        """Scan periodically, and report changes."""
        last_error = ""
        while True:
            self._wake, error = trio.Event(), ""
            try:
                if self._wants_report:
                    await self._scan_and_measure()
            except SwarmError as failure:
                error = failure.text
                if error != last_error:
                    log.info("cannot report this node's volumes: %s", error)
            last_error = error
            with trio.move_on_after(REPORT_RETRY_DELAY_S if error else SCAN_INTERVAL_S):
                await self._wake.wait()

    async def _scan_and_measure(self) -> None:
        if not self._has_reported_to_leader():
            await self.report()  # tasks may be waiting for it, and measuring can take minutes
        is_due = trio.current_time() >= self._sent_at + REPORT_REFRESH_INTERVAL_S
        if is_due:
            self._cache.invalidate_unmodified()
        directories = await self.run_storage_procedure(
            partial(procedures.scan, cache=self._cache, volumes_to_measure=self._measured)
        )
        if is_due or directories != self._sent:
            await self.report()

    async def report(self) -> None:
        """Report this node's current volume directories to the leader, if the leader has requested reports. Raises
        `SwarmError`.
        """
        if not self._wants_report:
            return
        async with self._sending:
            leader_number, directories = self._leader_number, await self._scan_with_cached_sizes(None)
            self._sent = None  # a request that fails may still have been applied
            await self._managers.ask_leader(
                LEADER_ACTOR_NAME, ReportDirectories(directories), timeout_s=REQUEST_TIMEOUT_S
            )
            self._reported_to, self._sent, self._sent_at = leader_number, directories, trio.current_time()

    async def measure(self, volume: str, *, wants_sizes: bool = True) -> tuple[VolumeDirectory, ...]:
        """Scan and return a volume's directories, bypassing the cache. Raises `SwarmError`."""
        return await self.run_storage_procedure(
            partial(procedures.scan, volumes=[volume], volumes_to_measure=[volume] if wants_sizes else [])
        )

    async def apply(self, request: SupersedeRequest | PromotionRequest | DirectoryDeletionRequest) -> None:
        """Execute a request to supersede, promote or delete a volume directory, which changes the volume's markers.
        Raises `SwarmError`.
        """
        match request:
            case SupersedeRequest():
                await self.run_storage_procedure(
                    lambda storage: procedures.supersede(storage, request.volume, request.token, request.successor)
                )
            case PromotionRequest():
                arguments = (
                    request.volume,
                    request.generation,
                    request.promotion,
                    request.labels,
                    format_day(self._clock.now()),
                )
                await self.run_storage_procedure(lambda storage: procedures.promote(storage, *arguments))
            case DirectoryDeletionRequest():
                target = request.volume, request.location, request.token
                await self.run_storage_procedure(
                    lambda storage: procedures.delete(storage, *target, is_forced=request.is_forced)
                )

    async def admit(self, workload: Workload, *, is_starting: bool) -> None:
        """Return once the task may start on this node's volumes, or raise `NotAdmitted`. See `StartGate`."""
        volumes = tuple(expand_volume_names(workload.spec, workload.service_id, workload.slot))
        if not volumes:
            return
        self._check_not_being_accessed(volumes)
        try:
            consumers = (
                await self.run_storage_procedure(lambda storage: storage.list_consumers(volumes[0]))
                if is_starting
                else []
            )
            if any(workload.task_id in name for name in consumers):
                return  # the daemon has restarted, and only has to find the container again
            # The managers cannot wait for a task that started after the backup from which they were restored.
            slot = workload.name.removesuffix(workload.task_id)
            if workload.spec.at_most_one and (earlier := [name for name in consumers if name.startswith(slot)]):
                raise NotAdmitted(
                    f"waiting for container {earlier[0]} to stop, because it still uses volume {volumes[0]}"
                )
            if not self._has_reported_to_leader():
                await self.report()
            for _ in range(ADMISSION_REQUESTS_MAX):
                admission = await self._request_admission(workload, volumes, is_starting=is_starting)
                if admission.wait_reason:
                    raise NotAdmitted(admission.wait_reason)
                if not admission.promotions:
                    return
                for promotion in admission.promotions:
                    await self.apply(promotion)
        except SwarmError as error:
            raise NotAdmitted(f"waiting to verify volume {', '.join(volumes)}: {error.text}") from None
        raise NotAdmitted(f"waiting for this node to become the primary node of volume {', '.join(volumes)}")

    async def admit_restart(self, workload: Workload) -> None:
        """Return if the task may start again on this node's volumes, or raise `NotAdmitted`. See `StartGate`."""
        volumes = tuple(expand_volume_names(workload.spec, workload.service_id, workload.slot))
        if not volumes:
            return
        try:
            directories = await self._scan_with_cached_sizes(volumes)
        except SwarmError as error:
            raise NotAdmitted(f"waiting to verify volume {', '.join(volumes)}: {error.text}") from None
        if obstacle := find_volume_obstacle(volumes, directories, self._changing_volumes):
            raise NotAdmitted(obstacle)
        self._check_not_being_accessed(volumes)

    def _check_not_being_accessed(self, volumes: tuple[str, ...]) -> None:
        if written := [volume for volume in volumes if volume in self._held_back]:
            raise NotAdmitted(f"waiting for `swarm cp` to finish writing to volume {written[0]}")
        if self.unused_volumes.interrupt(volumes):
            raise NotAdmitted(f"waiting for the backup or export of volume {', '.join(volumes)} to stop")

    def guard_disk_reserve(self) -> AbstractAsyncContextManager[None]:
        """Return a context that raises `ExecutorError` once the disk's reserve is in use. See `StartGate`."""

        async def watch() -> NoReturn:
            await self.space.wait_for_reserve_use()
            raise ExecutorError("it was stopped, because the disk was about to fill up")

        return run_beside(watch)

    async def _request_admission(
        self, workload: Workload, volumes: tuple[str, ...], *, is_starting: bool
    ) -> TaskAdmission:
        async with self._sending:
            self._cache.invalidate_unmodified(volumes)
            directories = await self._scan_with_cached_sizes(volumes)
            if directories != tuple(directory for directory in self._sent or () if directory.volume in volumes):
                self._sent = None  # the leader applies this scan too
            request = AdmitTask(workload.task_id, volumes, directories, is_starting)
            try:
                return await self._managers.ask_leader(LEADER_ACTOR_NAME, request, timeout_s=REQUEST_TIMEOUT_S)
            except SwarmError as error:
                # A manager of an earlier release rejects an unknown message as INVALID.
                if error.code is not ErrorCode.INVALID or self._wants_report:
                    raise
        return TaskAdmission(check_start_without_leader(directories))

    async def _scan_with_cached_sizes(self, volumes: Collection[str] | None) -> tuple[VolumeDirectory, ...]:
        scan = partial(
            procedures.scan, cache=self._cache, volumes=volumes, volumes_to_measure=self._measured, is_quick=True
        )
        return await self.run_storage_procedure(scan)

    async def run_storage_procedure(self, procedure: Callable[[VolumeStorage], T]) -> T:
        """Run a blocking procedure on this node's volumes, and return its result. Raises `SwarmError`."""
        try:
            return await self._access.run(procedure)
        except (VolumeError, OSError) as error:
            raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None


def _list_changing_volumes(requests: VolumeRequests) -> frozenset[str]:
    """Return the volumes that the requests move, restore or fail over."""
    return frozenset(
        [
            *(move.volume for move in requests.tasks),
            *(arrival.volume for arrival in requests.arrivals),
            *(volume for failover in requests.uses for volume in failover.volumes),
            *(quarantine.volume for quarantine in requests.asides),
            *(supersession.volume for supersession in requests.supersessions),
            *(promotion.volume for promotion in requests.promotions),
        ]
    )
