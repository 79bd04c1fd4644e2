"""Reports this node's volume directories to the leader, and lets a task start only if the leader admits it on them.

Each scan and its message happen under one lock, so an older scan never overtakes a newer one. Scans under that lock use cached
measurements only, because a stopped service may be waiting for them. The periodic scan measures beforehand, without the lock.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import NoReturn, TypeVar

import trio

from swarm.actors.agent.finder import Managers
from swarm.actors.agent.tasks.volume_gate import NotAdmitted
from swarm.actors.context import NodeContext
from swarm.executors.base import Executor, Workload
from swarm.executors.capabilities import SharesImages
from swarm.model.volumes.markers import Directory
from swarm.model.volumes.mounts import volume_names
from swarm.plan.volumes.node_rules import check_start_without_leader, format_day
from swarm.ports.clock import Clock
from swarm.ports.volumes import procedures
from swarm.ports.volumes.storage import VolumeAccess, VolumeError, VolumeStorage
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volume_moves import (
    Admission,
    AdmitTask,
    DeleteTask,
    PromoteTask,
    ReportDirectories,
    SupersedeTask,
    VolumeTasks,
)

log = logging.getLogger(__name__)

T = TypeVar("T")

LEADER_ACTOR = "volume-moves"
ASK_S = 10.0
SCAN_S = 10.0
RETRY_S = 2.0
"""Delay after a report that failed."""
REPORT_S_MAX = 45.0
"""An unchanged report is repeated at the first scan after this time."""
ADMISSIONS_MAX = 4
"""Requests in one attempt to start a task. A promotion normally takes two."""


class NodeDirectories:
    """One node's volume directories. Implements `StartGate`."""

    def __init__(self, access: VolumeAccess, managers: Managers, clock: Clock) -> None:
        self._access = access
        self._managers = managers
        self._clock = clock
        self._cache = procedures.ScanCache()
        self._sending = trio.Lock()
        self._wake = trio.Event()
        self._wants_report = False
        self._measured: tuple[str, ...] = ()
        self._leader_number = 0
        """Increases whenever the stream from a leader ends."""
        self._reported_to = -1
        """The number of the last leader that has got a report."""
        self._sent: tuple[Directory, ...] | None = None
        """The directories that the store has; None if that is uncertain."""
        self._sent_at = 0.0

    def follow(self, tasks: VolumeTasks) -> None:
        """Take note of what the leader wants reported."""
        has_changed = (tasks.wants_report, tasks.measured) != (self._wants_report, self._measured)
        self._wants_report, self._measured = tasks.wants_report, tasks.measured
        if has_changed or not self._is_known_to_leader():
            self._wake.set()

    def lose_leader(self) -> None:
        """Send a full report to whoever leads next."""
        self._leader_number += 1

    def _is_known_to_leader(self) -> bool:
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
            with trio.move_on_after(RETRY_S if error else SCAN_S):
                await self._wake.wait()

    async def _scan_and_measure(self) -> None:
        if not self._is_known_to_leader():
            await self.report()  # tasks may be waiting for it, and measuring can take minutes
        is_due = trio.current_time() >= self._sent_at + REPORT_S_MAX
        if is_due:
            self._cache.forget_unchanged()
        found = await self._run(partial(procedures.scan, cache=self._cache, measured=self._measured))
        if is_due or found != self._sent:
            await self.report()

    async def report(self) -> None:
        """Send the leader the current directories, if it wants them. Raises `SwarmError`."""
        if not self._wants_report:
            return
        async with self._sending:
            leader_number, directories = self._leader_number, await self._scan_quickly(None)
            self._sent = None  # a request that fails may still have been applied
            await self._managers.ask_leader(LEADER_ACTOR, ReportDirectories(directories), timeout_s=ASK_S)
            self._reported_to, self._sent, self._sent_at = leader_number, directories, trio.current_time()

    async def measure(self, volume: str, *, wants_sizes: bool = True) -> tuple[Directory, ...]:
        """Return the directories of a volume, as they are now. Raises `SwarmError`."""
        return await self._run(partial(procedures.scan, volumes=[volume], measured=[volume] if wants_sizes else []))

    async def apply(self, task: SupersedeTask | PromoteTask | DeleteTask) -> None:
        """Carry out an order that changes markers. Raises `SwarmError`."""
        match task:
            case SupersedeTask():
                await self._run(lambda storage: procedures.supersede(storage, task.volume, task.token, task.successor))
            case PromoteTask():
                arguments = task.volume, task.generation, task.promotion, task.labels, format_day(self._clock.now())
                await self._run(lambda storage: procedures.promote(storage, *arguments))
            case DeleteTask():
                target = task.volume, task.location, task.token
                await self._run(lambda storage: procedures.delete(storage, *target, is_forced=task.is_forced))

    async def admit(self, workload: Workload, *, is_starting: bool) -> None:
        """See `StartGate`."""
        volumes = tuple(volume_names(workload.spec, workload.service_id, workload.slot))
        if not volumes:
            return
        try:
            users = await self._run(lambda storage: storage.list_users(volumes[0])) if is_starting else []
            if any(workload.task_id in name for name in users):
                return  # the daemon has restarted, and only has to find the container again
            # The managers cannot wait for a task that started after the backup from which they were restored.
            slot = workload.name.removesuffix(workload.task_id)
            if workload.spec.at_most_one and (earlier := [name for name in users if name.startswith(slot)]):
                raise NotAdmitted(f"waiting for {earlier[0]} to stop, which still uses volume {volumes[0]}")
            if not self._is_known_to_leader():
                await self.report()
            for _ in range(ADMISSIONS_MAX):
                admission = await self._ask_admission(workload, volumes, is_starting=is_starting)
                if admission.wait_reason:
                    raise NotAdmitted(admission.wait_reason)
                if not admission.promotions:
                    return
                for promotion in admission.promotions:
                    await self.apply(promotion)
        except SwarmError as error:
            raise NotAdmitted(f"waiting to verify volume {', '.join(volumes)}: {error.text}") from None
        raise NotAdmitted(f"waiting for volume {', '.join(volumes)} to become the primary on this node")

    async def _ask_admission(self, workload: Workload, volumes: tuple[str, ...], *, is_starting: bool) -> Admission:
        async with self._sending:
            self._cache.forget_unchanged(volumes)
            directories = await self._scan_quickly(volumes)
            if directories != tuple(one for one in self._sent or () if one.volume in volumes):
                self._sent = None  # the leader applies this scan too
            request = AdmitTask(workload.task_id, volumes, directories, is_starting)
            try:
                return await self._managers.ask_leader(LEADER_ACTOR, request, timeout_s=ASK_S)
            except SwarmError as error:
                # A manager of an earlier release calls a message that it does not know invalid.
                if error.code is not ErrorCode.INVALID or self._wants_report:
                    raise
        return Admission(check_start_without_leader(directories))

    async def _scan_quickly(self, volumes: Collection[str] | None) -> tuple[Directory, ...]:
        scan = partial(procedures.scan, cache=self._cache, volumes=volumes, measured=self._measured, is_quick=True)
        return await self._run(scan)

    async def _run(self, procedure: Callable[[VolumeStorage], T]) -> T:
        try:
            return await self._access.run(procedure)
        except (VolumeError, OSError) as error:
            raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None


def find_directories(node: NodeContext, managers: Managers, executors: Iterable[Executor]) -> NodeDirectories | None:
    """Return the node's volume directories, which the agent and the transfer agent share; None if the node has no engine."""
    for executor in executors:
        if isinstance(executor, SharesImages) and executor.engine_socket:
            access = node.ports.volume_access(executor)
            return None if access is None else NodeDirectories(access, managers, node.clock)
    return None
