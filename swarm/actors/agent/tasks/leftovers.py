"""Removes what this node's tasks, or those of a removed node, have left on this machine.

Executors and the keeper of files may hold something of tasks that this node does not have: it is discarded.

Tasks that a removed node left running are strays. They would run beside their replacements, or hold their ports. This
happens when a node's state directory is deleted, for example before a backup is restored or before the machine joins
again. The node's tasks then keep running, and no record knows them. They are ended only if both are certain: the node is
no longer in the cluster, and its state is no longer on this machine. So a second node on this machine is safe, and so is
a cluster whose backup is tried on the same machine. Tasks that meet only the first condition are listed in `swarm
status`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

import trio

from swarm.actors.agent.session import SessionUp
from swarm.actors.agent.tasks.fetched_secrets import FileKeeper
from swarm.executors.base import Executor, ExecutorError
from swarm.executors.capabilities import Stray
from swarm.executors.guarded import GuardedExecutor
from swarm.model.ids import TaskId
from swarm.runtime import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import FindGoneNodes, ForeignNode

log = logging.getLogger("swarm.agent")

PERIOD_S = 60.0
"""Seconds between two checks, since a node may be removed at any time."""
RETRY_S = 10.0
"""Seconds to the next check when no manager answered."""
ASK_TIMEOUT_S = 10.0
FIRST_CHECK_S_MAX = 5.0
"""New tasks wait at most this long for the first check, since their predecessors may still write to the same volume."""
NAMES_MAX = 5
RUNTIME_RETRY_S = 30.0
"""Seconds until a runtime that did not answer is asked again."""


class StrayKeeper:
    """Finds and ends strays for one node. The agent sets `session`."""

    def __init__(self, executors: Mapping[str, GuardedExecutor]) -> None:
        self._executors = executors
        self.session: SessionUp | None = None
        self.note = ""
        """The tasks that were left running, in words; empty for none."""
        self._checked = trio.Event()

    async def run(self) -> None:
        """Check at regular intervals."""
        while True:
            try:
                await self.check()
                self._checked.set()
            except SwarmError:  # no manager answers now, or one of an older version
                await trio.sleep(RETRY_S)
            else:
                await trio.sleep(PERIOD_S)

    async def first_check(self) -> None:
        """Wait for the first check, for `FIRST_CHECK_S_MAX` at most."""
        with trio.move_on_after(FIRST_CHECK_S_MAX):
            await self._checked.wait()
        self._checked.set()

    async def check(self) -> None:
        """End the tasks of removed nodes. Raises `SwarmError` when no manager can say which nodes are gone."""
        spared: list[Stray] = []
        for executor in self._executors.values():
            try:
                for stray in await self._of_gone_nodes(await executor.strays()):
                    if stray.is_forsaken:
                        log.warning(
                            "stopping %s: its node %s is gone, and so is that node's state", stray.name, stray.node_id
                        )
                        await executor.end_stray(stray.task_id)
                    else:
                        spared.append(stray)
            except ExecutorError as error:
                log.info("%s cannot list or stop tasks that other nodes left behind: %s", executor.kind, error)
        self._report(spared)

    async def _of_gone_nodes(self, strays: tuple[Stray, ...]) -> list[Stray]:
        if not strays:
            return []
        if self.session is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "there is no session with a manager")
        nodes = tuple({stray.node_id: ForeignNode(stray.node_id, stray.cluster_id) for stray in strays}.values())
        request = FindGoneNodes(self.session.session_id, nodes)
        gone = (await self.session.dispatcher.ask(request, timeout_s=ASK_TIMEOUT_S)).nodes
        return [stray for stray in strays if stray.node_id in gone]

    def _report(self, spared: list[Stray]) -> None:
        names = ", ".join(stray.name for stray in spared[:NAMES_MAX]) + (", ..." if len(spared) > NAMES_MAX else "")
        note = spared and (
            f"{len(spared)} {'task' if len(spared) == 1 else 'tasks'} of a removed node still run here, since it may "
            f"come back: {names}. If it does not, end them: `docker rm -f NAME` for a container, `kill` for a process"
        )
        if note and note != self.note:
            log.warning("%s", note)
        self.note = note or ""


async def tasks_kept_by(keeper: Executor | FileKeeper) -> frozenset[TaskId]:
    """Every task of which the keeper holds something. Retries until it can answer."""
    reported = ""
    while True:
        try:
            return await keeper.known_tasks()
        except ExecutorError as error:
            if reported != str(error):  # a machine without an engine would repeat it for as long as it runs
                reported = str(error)
                log.info("%s cannot list its tasks: %s", keeper.kind, reported)
            await trio.sleep(RUNTIME_RETRY_S)


async def discard(keeper: Executor | FileKeeper, id: TaskId) -> None:
    """Have the keeper delete what it holds of the task, and retry until it succeeds."""
    log.info("removing what is left of task %s: it is not assigned to this node", id)
    while True:
        try:
            return await keeper.discard(id)
        except ExecutorError as error:
            log.warning("could not remove everything of task %s yet: %s", id, error)
            await trio.sleep(RUNTIME_RETRY_S)
