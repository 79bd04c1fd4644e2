"""Gives this node's volumes to other nodes and takes theirs, as the leader says.

The process that moves images moves these bytes, too (`transfer/volume_data.py`).
"""

from __future__ import annotations

import logging
from typing import Any, TypeAlias

import trio

from swarm.actors.agent.finder import Managers
from swarm.actors.images.node_images import NodeImages
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.wire.messages.volume_moves import (
    ArrivalTask,
    CopyTask,
    FollowVolumeTasks,
    ReportCopyKept,
    ReportCopyUsed,
    ReportSetAside,
    ReportVolumeCopied,
    SetAsideTask,
    UseCopyTask,
    VolumeTask,
    VolumeTasks,
)

log = logging.getLogger(__name__)

WINDOW = 16
ASK_S = 10.0
AGAIN_S = 1.0
"""First pause after a copy that failed. It doubles each time."""
AGAIN_S_MAX = 30.0
STILL_USED_S = 0.1
"""Pause while a container on the other node still ends."""


AnyTask: TypeAlias = VolumeTask | CopyTask | UseCopyTask | SetAsideTask


class NodeVolumes:
    """Carries out the node's tasks. Each goes on until it is done or the leader takes it back."""

    def __init__(self, images: NodeImages, managers: Managers) -> None:
        self._images = images
        self._managers = managers
        self._work: dict[AnyTask, trio.CancelScope] = {}
        self._arrivals: tuple[ArrivalTask, ...] = ()

    async def follow(self) -> None:
        """Do what the leader says, for as long as the node lives."""
        async with trio.open_nursery() as nursery:

            def take(tasks: VolumeTasks) -> None:
                self._begin(tasks, nursery)

            await self._managers.follow_leader("volume-moves", FollowVolumeTasks(), take, window=WINDOW)

    def _begin(self, wanted: VolumeTasks, nursery: trio.Nursery) -> None:
        tasks: tuple[AnyTask, ...] = (*wanted.tasks, *wanted.copies, *wanted.uses, *wanted.asides)
        for task in self._work.keys() - set(tasks):
            self._work.pop(task).cancel()
        for arrival in self._arrivals:
            if arrival not in wanted.arrivals:
                nursery.start_soon(self._end, arrival)
        self._arrivals = wanted.arrivals
        for task in tasks:
            if task not in self._work:
                self._work[task] = trio.CancelScope()
                nursery.start_soon(self._run, task, self._work[task])

    async def _run(self, task: AnyTask, scope: trio.CancelScope) -> None:
        with scope:
            if isinstance(task, VolumeTask | CopyTask) and not task.source:
                await self._give(task)
            else:
                await self._carry_out(task)

    async def _give(self, task: VolumeTask | CopyTask) -> None:
        """Let the other node get the data. The order is given again and again, since the process may have been started again."""
        while True:
            if isinstance(task, VolumeTask):
                await self._images.move("give-volume", volume=task.volume, ticket=task.ticket, step=task.step.value)
            else:
                await self._images.move("give-copy", volumes=task.volumes, ticket=task.ticket, target=task.target)
            await trio.sleep(AGAIN_S_MAX)

    async def _end(self, task: ArrivalTask) -> None:
        """Delete what a move has left. If that fails, the next move here does it."""
        if error := (await self._images.move("end-move", volume=task.volume)).get("error"):
            log.warning("what the move of volume %s has left is not deleted: %s", task.volume, error)

    async def _carry_out(self, task: AnyTask) -> None:
        """Give the task's order until it has succeeded and the leader knows it."""
        what, do, order = _order_for(task)
        pause_s, reported = AGAIN_S, ""
        found: dict[str, Any] = {"error": ""}
        while True:
            if "error" in found:
                found = await self._images.move(do, **order)
                found["made_at"] = trio.current_time() - found.get("age_s", 0.0)
            error = str(found.get("error", ""))
            if found.get("kind") == "used":
                await trio.sleep(STILL_USED_S)
                continue
            if error != reported or not error:
                log.log(logging.WARNING if error else logging.INFO, "%s: %s", what, error or "done")
                try:
                    await self._managers.ask_leader("volume-moves", _report_of(task, error, found), timeout_s=ASK_S)
                    reported = error
                    if not error:
                        return
                except SwarmError as unheard:
                    log.info("no leader learns of %s: %s", what, unheard.text)
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, AGAIN_S_MAX)


def _order_for(task: AnyTask) -> tuple[str, str, dict[str, Any]]:
    """A task that changes this node's volumes: in words, and as the name and the values of an order for the process."""
    order: dict[str, Any]
    match task:
        case VolumeTask():
            order = {"volume": task.volume, "ticket": task.ticket, "step": task.step.value, "source": task.source}
            return f"volume {task.volume}", "take-volume", order
        case CopyTask():
            order = {"volumes": task.volumes, "ticket": task.ticket, "base": task.base, "source": task.source}
            return f"copy of {', '.join(task.volumes)}", "take-copy", order
        case UseCopyTask():
            order = {"volumes": task.volumes, "moment": task.moment, "date": task.date}
            return f"the use of the copy of {', '.join(task.volumes)}", "use-copy", order
        case SetAsideTask():
            order = {"volume": task.volume, "name": task.name}
            return f"keeping volume {task.volume} as {task.name}", "set-aside", order


def _report_of(task: AnyTask, error: str, found: dict[str, Any]) -> Request[None]:
    """What the leader learns of that order's result."""
    match task:
        case VolumeTask():
            return ReportVolumeCopied(task.volume, task.ticket, task.step, error)
        case CopyTask():
            return ReportCopyKept(
                task.ticket, trio.current_time() - found["made_at"], found.get("paused_s", 0.0), error
            )
        case UseCopyTask():
            return ReportCopyUsed(task.moment, error, found.get("kind") == "gone")
        case SetAsideTask():
            return ReportSetAside(task.volume, found.get("name", ""), error)
