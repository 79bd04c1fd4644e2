"""Carries out the leader's orders about this node's local volumes, and reports the results.

Orders that move data go to the transfer process (`transfer/volumes`). Those that change markers run in the daemon
(`node_directories.py`). The leader always gets the node's directories before the result of an order that has changed them.
"""

from __future__ import annotations

import logging
from typing import Any, Protocol, TypeAlias, TypeVar

import trio

from swarm.actors.agent.finder import Managers
from swarm.actors.volumes.node_directories import ASK_S, LEADER_ACTOR, NodeDirectories
from swarm.backoff import growing_pause_s
from swarm.model.states import MoveStep
from swarm.model.volumes.markers import Directory
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind, TransferRequest
from swarm.wire.messages.volume_moves import (
    ArrivalTask,
    CopyTask,
    DeleteTask,
    FollowVolumeTasks,
    MeasureDirectories,
    PromoteTask,
    ReportCopyKept,
    ReportCopyUsed,
    ReportOrderFailed,
    ReportSetAside,
    ReportVolumeCopied,
    SetAsideTask,
    SupersedeTask,
    UseCopyTask,
    VolumeTask,
    VolumeTasks,
)

log = logging.getLogger(__name__)

R = TypeVar("R")

WINDOW = 16
RETRY_S = 1.0
"""First delay after a failure. It doubles each time."""
RETRY_S_MAX = 30.0
QUICK_RETRY_S = 0.1
QUIET_S = {FailureKind.VOLUME_IN_USE: 5.0, FailureKind.UNKNOWN_TOKEN: 10.0}
"""By the kind of an error: for how long it is expected, and is retried quickly without a report. A container may still be
stopping, or the source may not have its order yet."""
GIVEN_UP_S = 600.0
"""Delay after a replication round was given up. Only a leader of an earlier release leaves the order in place that long."""

TransferTask: TypeAlias = VolumeTask | CopyTask | UseCopyTask | SetAsideTask
MarkerTask: TypeAlias = SupersedeTask | PromoteTask | DeleteTask


class Transfers(Protocol):
    """The way to the transfer process."""

    async def ask_transfer(self, request: TransferRequest[R]) -> R | Failure:
        """Send a request to the transfer process, and return its result or a `Failure`."""
        ...


class NodeVolumes:
    """Runs each order until it is done or the leader withdraws it."""

    def __init__(self, transfers: Transfers, managers: Managers, directories: NodeDirectories | None = None) -> None:
        """Without `directories`, the node behaves like one of an earlier release: it reports none and writes no markers."""
        self._transfers = transfers
        self._managers = managers
        self._directories = directories
        self._work: dict[TransferTask | MarkerTask, trio.CancelScope] = {}
        self._arrivals: tuple[ArrivalTask, ...] = ()

    async def follow(self) -> None:
        """Follow the leader's orders until cancelled."""
        self._work.clear()  # the jobs of a crashed carrier are gone
        async with trio.open_nursery() as nursery:

            def take(tasks: VolumeTasks) -> None:
                self._begin(tasks, nursery)

            def left() -> None:
                if self._directories is not None:
                    self._directories.lose_leader()

            if self._directories is not None:
                nursery.start_soon(self._directories.watch)
            await self._managers.follow_leader(LEADER_ACTOR, FollowVolumeTasks(), take, window=WINDOW, left=left)

    async def measure(self, request: MeasureDirectories) -> tuple[Directory, ...]:
        """Return the directories of a volume, as they are now. Raises `SwarmError`."""
        if self._directories is None:
            raise SwarmError(ErrorCode.PRECONDITION, "this node cannot scan its volumes")
        return await self._directories.measure(request.volume, wants_sizes=request.wants_sizes)

    def _begin(self, wanted: VolumeTasks, nursery: trio.Nursery) -> None:
        tasks: list[TransferTask | MarkerTask] = [*wanted.tasks, *wanted.copies, *wanted.uses, *wanted.asides]
        if self._directories is not None:
            self._directories.follow(wanted)
            tasks += (*wanted.supersessions, *wanted.promotions, *wanted.deletions)
        for task in [task for task in self._work if task not in tasks]:
            self._work.pop(task).cancel()
        for arrival in self._arrivals:
            if arrival not in wanted.arrivals:
                nursery.start_soon(self._end, arrival)
        self._arrivals = wanted.arrivals
        for task in tasks:
            if task not in self._work:
                self._work[task] = trio.CancelScope()
                nursery.start_soon(self._run, task, self._work[task])

    async def _run(self, task: TransferTask | MarkerTask, scope: trio.CancelScope) -> None:
        with scope:
            if isinstance(task, SupersedeTask | PromoteTask | DeleteTask):
                await self._apply(task)
            elif isinstance(task, VolumeTask | CopyTask) and not task.source:
                await self._offer(task)
            else:
                await self._transfer(task)
            # The leader repeats its list regularly. If this order is still in it, its effect was undone, and it runs again.
            if isinstance(task, SupersedeTask | PromoteTask):
                await trio.sleep(RETRY_S)
                if self._work.get(task) is scope:
                    del self._work[task]

    async def _offer(self, task: VolumeTask | CopyTask) -> None:
        """Let the target fetch the data. The order is repeated, because the transfer process may have restarted."""
        _, request = _build_order(task)
        while True:
            await self._transfers.ask_transfer(request)
            await trio.sleep(RETRY_S_MAX)

    async def _end(self, task: ArrivalTask) -> None:
        """Delete what a move has left. If that fails, the next move here does it."""
        if isinstance(result := await self._transfers.ask_transfer(transfer.CleanUpMove(task.volume)), Failure):
            log.warning("cannot delete what the move of volume %s has left: %s", task.volume, result.text)

    async def _apply(self, task: MarkerTask) -> None:
        """Repeat a marker order until it has succeeded and the leader knows it. A deletion is tried only once."""
        assert self._directories is not None, "only then are these orders begun"
        failures, error = 0, ""
        while True:
            if not (error and isinstance(task, DeleteTask)):
                try:
                    await self._directories.apply(task)
                    error = ""
                except SwarmError as failure:
                    if failure.text != error:
                        log.warning("volume %s: %s", task.volume, failure.text)
                    error = failure.text
            is_heard = await self._send(_build_failure(task, error) if error else None, is_error=bool(error))
            if is_heard and (not error or isinstance(task, DeleteTask)):
                return
            failures += 1
            await trio.sleep(growing_pause_s(RETRY_S, RETRY_S_MAX, failures))

    async def _transfer(self, task: TransferTask) -> None:
        """Repeat a transfer order until it has succeeded and the leader knows it."""
        what, request = _build_order(task)
        failures, reported = 0, ""
        while True:
            result = await self._attempt(request)
            error, kind = _unpack_failure(result)
            is_given_up = kind is FailureKind.PAUSE_TOO_LONG
            snapshot_time = trio.current_time() - (
                result.age_s if isinstance(result, transfer.ReplicaReceived) else 0.0
            )
            if error != reported or not error:
                log.log(logging.WARNING if error else logging.INFO, "%s: %s", what, error or "done")
            if not error or is_given_up:
                # The result is final, so only its report is repeated.
                while not await self._send(_build_report(task, result, snapshot_time), is_error=is_given_up):
                    failures += 1
                    await trio.sleep(growing_pause_s(RETRY_S, RETRY_S_MAX, failures))
                if not error:
                    return
                await trio.sleep(GIVEN_UP_S)
            elif error != reported and await self._send(_build_report(task, result, snapshot_time), is_error=True):
                reported = error
            failures += 1
            await trio.sleep(growing_pause_s(RETRY_S, RETRY_S_MAX, failures))

    async def _attempt(self, request: TransferRequest[R]) -> R | Failure:
        """Return the result of an order, after retrying errors that are expected to pass within seconds."""
        first_seen: dict[FailureKind, float] = {}
        while True:
            result = await self._transfers.ask_transfer(request)
            if not isinstance(result, Failure) or result.kind not in QUIET_S:
                return result
            now = trio.current_time()
            if now >= first_seen.setdefault(result.kind, now) + QUIET_S[result.kind]:
                return result
            await trio.sleep(QUICK_RETRY_S)

    async def _send(self, result: Request[None] | None, *, is_error: bool) -> bool:
        """Send the directories, then a result. Return whether the leader has got them."""
        try:
            try:
                if self._directories is not None:
                    await self._directories.report()
            except SwarmError:
                if not is_error:  # whatever has failed the order may fail the scan too
                    raise
            if result is not None:
                await self._managers.ask_leader(LEADER_ACTOR, result, timeout_s=ASK_S)
        except SwarmError as error:
            log.info("cannot report the result of a volume order: %s", error.text)
            return False
        return True


def _build_order(task: TransferTask) -> tuple[str, TransferRequest[Any]]:
    """Return a task's description for the log, and its request to the transfer process."""
    match task:
        case VolumeTask(volume=volume, ticket=token, generation=generation, successor=successor):
            what, is_final = f"volume {volume}", task.step is MoveStep.LAST
            if task.source:
                return what, transfer.ReceiveVolume(volume, token, task.source, is_final, generation, successor)
            return what, transfer.SendVolume(volume, token, generation, successor, task.services)
        case CopyTask():
            what = f"copy of {', '.join(task.volumes)}"
            generations = dict(zip(task.volumes, task.generations, strict=False))
            if task.source:
                return what, transfer.ReceiveSnapshot(task.volumes, task.ticket, task.source, task.base, generations)
            return what, transfer.SendSnapshot(task.volumes, task.ticket, task.target, generations)
        case UseCopyTask():
            what = f"failover of {', '.join(task.volumes)}"
            return what, transfer.ActivateReplicas(task.volumes, task.moment, task.date, task.successors)
        case SetAsideTask():
            what = f"setting volume {task.volume} aside as {task.name}"
            return what, transfer.QuarantineVolume(task.volume, task.name, task.token)


def _unpack_failure(result: object) -> tuple[str, FailureKind | None]:
    """Return the text and the kind of a failure, or an empty text and None for a successful result."""
    return (result.text, result.kind) if isinstance(result, Failure) else ("", None)


def _build_report(task: TransferTask, result: object, snapshot_time: float) -> Request[None]:
    error, kind = _unpack_failure(result)
    match task:
        case VolumeTask():
            return ReportVolumeCopied(task.volume, task.ticket, task.step, error)
        case CopyTask():
            age_s = trio.current_time() - snapshot_time
            paused_s = result.paused_s if isinstance(result, transfer.ReplicaReceived) else 0.0
            return ReportCopyKept(task.ticket, age_s, paused_s, error, kind is FailureKind.PAUSE_TOO_LONG)
        case UseCopyTask():
            return ReportCopyUsed(task.moment, error, kind is FailureKind.REPLICA_GONE)
        case SetAsideTask():
            name = result.name if isinstance(result, transfer.VolumeQuarantined) else ""
            return ReportSetAside(task.volume, name, error)


def _build_failure(task: MarkerTask, error: str) -> ReportOrderFailed:
    match task:
        case SupersedeTask():
            return ReportOrderFailed(error, supersession=task)
        case PromoteTask():
            return ReportOrderFailed(error, promotion=task)
        case DeleteTask():
            return ReportOrderFailed(error, deletion=task)
