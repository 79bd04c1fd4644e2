"""Carries out the leader's orders about this node's local volumes, and reports the results.

Orders that move data go to the transfer process (`transfer/volumes`). Those that change markers run in the daemon
(`node_directories.py`). The leader always gets the node's directories before the result of an order that has changed them.
"""

from __future__ import annotations

import logging
from typing import Any, Protocol, TypeAlias

import trio

from swarm.actors.agent.finder import Managers
from swarm.actors.volumes.node_directories import ASK_S, LEADER_ACTOR, NodeDirectories
from swarm.model.volume_markers import Directory
from swarm.plan.volumes.node_rules import encode_generation
from swarm.runtime.backoff import growing_pause_s
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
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

WINDOW = 16
RETRY_S = 1.0
"""First delay after a failure. It doubles each time."""
RETRY_S_MAX = 30.0
QUICK_RETRY_S = 0.1
QUIET_S = {"used": 5.0, "early": 10.0}
"""By the kind of an error: for how long it is expected, and is retried quickly without a report. A container may still be
stopping (`used`), or the source may not have its order yet (`early`)."""
GIVEN_UP_S = 600.0
"""Delay after a replication round was given up. Only a leader of an earlier release leaves the order in place that long."""

TransferTask: TypeAlias = VolumeTask | CopyTask | UseCopyTask | SetAsideTask
MarkerTask: TypeAlias = SupersedeTask | PromoteTask | DeleteTask


class Transfers(Protocol):
    """The way to the transfer process."""

    async def move(self, do: str, **order: Any) -> dict[str, Any]:
        """Return the result of an order. A failure has the keys `error` and `kind`."""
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
        _, do, order = _build_order(task)
        while True:
            await self._transfers.move(do, **order)
            await trio.sleep(RETRY_S_MAX)

    async def _end(self, task: ArrivalTask) -> None:
        """Delete what a move has left. If that fails, the next move here does it."""
        if error := (await self._transfers.move("end-move", volume=task.volume)).get("error"):
            log.warning("cannot delete what the move of volume %s has left: %s", task.volume, error)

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
        what, do, order = _build_order(task)
        failures, reported = 0, ""
        while True:
            result = await self._attempt(do, order)
            error, is_given_up = str(result.get("error", "")), result.get("kind") == "given-up"
            snapshot_time = trio.current_time() - result.get("age_s", 0.0)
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

    async def _attempt(self, do: str, order: dict[str, Any]) -> dict[str, Any]:
        """Return the result of an order, after retrying errors that are expected to pass within seconds."""
        first_seen: dict[str, float] = {}
        while True:
            result = await self._transfers.move(do, **order)
            kind, now = result.get("kind", ""), trio.current_time()
            if kind not in QUIET_S or now >= first_seen.setdefault(kind, now) + QUIET_S[kind]:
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


def _build_order(task: TransferTask) -> tuple[str, str, dict[str, Any]]:
    """Return a task's description for the log, and the name and values of its order to the transfer process."""
    order: dict[str, Any]
    match task:
        case VolumeTask():
            order = {"volume": task.volume, "ticket": task.ticket, "step": task.step.value}
            order |= {"generation": encode_generation(task.generation), "successor": task.successor}
            order |= {"source": task.source} if task.source else {"services": task.services}
            return f"volume {task.volume}", "take-volume" if task.source else "give-volume", order
        case CopyTask():
            order = {"volumes": task.volumes, "ticket": task.ticket}
            order |= {"generations": [encode_generation(one) for one in task.generations]}
            order |= {"base": task.base, "source": task.source} if task.source else {"target": task.target}
            return f"copy of {', '.join(task.volumes)}", "take-copy" if task.source else "give-copy", order
        case UseCopyTask():
            order = {"volumes": task.volumes, "moment": task.moment, "date": task.date, "successors": task.successors}
            return f"failover of {', '.join(task.volumes)}", "use-copy", order
        case SetAsideTask():
            order = {"volume": task.volume, "name": task.name, "token": task.token}
            return f"setting volume {task.volume} aside as {task.name}", "set-aside", order


def _build_report(task: TransferTask, result: dict[str, Any], snapshot_time: float) -> Request[None]:
    error, kind = str(result.get("error", "")), result.get("kind")
    match task:
        case VolumeTask():
            return ReportVolumeCopied(task.volume, task.ticket, task.step, error)
        case CopyTask():
            age_s = trio.current_time() - snapshot_time
            return ReportCopyKept(task.ticket, age_s, result.get("paused_s", 0.0), error, kind == "given-up")
        case UseCopyTask():
            return ReportCopyUsed(task.moment, error, kind == "gone")
        case SetAsideTask():
            return ReportSetAside(task.volume, result.get("name", ""), error)


def _build_failure(task: MarkerTask, error: str) -> ReportOrderFailed:
    match task:
        case SupersedeTask():
            return ReportOrderFailed(error, supersession=task)
        case PromoteTask():
            return ReportOrderFailed(error, promotion=task)
        case DeleteTask():
            return ReportOrderFailed(error, deletion=task)
