"""Removes what this node's tasks, or the tasks of a removed node, have left behind on this host.

Executors and the `TaskFileManager` may hold resources for tasks that are not assigned to this node. These are discarded.

A stray is a task that a removed node left running. It would run alongside its replacement, or keep its ports occupied.
Strays arise when a node's state directory is deleted, for example before a backup is restored or before the host
rejoins. The node's tasks then keep running, but nothing tracks them. A stray is stopped only if two things are certain:
its node is no longer in the cluster, and that node's state is no longer on this host. This protects a second node on
the same host, and a cluster whose backup is being tested on the same host. Tasks that meet only the first condition are
listed in `swarm status`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

import trio

from swarm.actors.agent.session import SessionUp
from swarm.actors.agent.tasks.fetched_secrets import TaskFileManager
from swarm.executors.base import Executor, ExecutorError
from swarm.executors.capabilities import StrayTask
from swarm.executors.guarded import GuardedExecutor
from swarm.model.ids import TaskId
from swarm.runtime import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import FindFormerNodes, ForeignNode

log = logging.getLogger("swarm.agent")

STRAY_CHECK_INTERVAL_S = 60.0
"""Seconds between checks for stray tasks. The check repeats because a node can be removed at any time."""
RETRY_DELAY_S = 10.0
"""Seconds to wait before checking again when no manager responded."""
DISPATCHER_REQUEST_TIMEOUT_S = 10.0
FIRST_CHECK_TIMEOUT_S = 5.0
"""The maximum number of seconds that new tasks wait for the first check for stray tasks. The wait is needed because a
stray task may still be writing to a volume that a new task will use.
"""
LISTED_NAMES_MAX = 5
RUNTIME_RETRY_DELAY_S = 30.0
"""Seconds to wait before retrying a runtime that did not respond."""


class StrayReaper:
    """The component that finds and stops stray tasks on one node. The agent sets `session`."""

    def __init__(self, executors: Mapping[str, GuardedExecutor]) -> None:
        self._executors = executors
        self.session: SessionUp | None = None
        self.note = ""
        """A message that lists the stray tasks that were left running, or an empty string if there are none."""
        self._checked = trio.Event()

    async def run(self) -> None:
        """Check for stray tasks periodically."""
        while True:
            try:
                await self.check()
                self._checked.set()
            except SwarmError:  # No manager is reachable, or the manager runs an older version.
                await trio.sleep(RETRY_DELAY_S)
            else:
                await trio.sleep(STRAY_CHECK_INTERVAL_S)

    async def wait_for_first_check(self) -> None:
        """Wait until the first check has finished, for at most `FIRST_CHECK_TIMEOUT_S`."""
        with trio.move_on_after(FIRST_CHECK_TIMEOUT_S):
            await self._checked.wait()
        # After one timeout, later tasks do not wait again.
        self._checked.set()

    async def check(self) -> None:
        """Stop the tasks of removed nodes. Raise `SwarmError` if no manager can confirm which nodes were removed."""
        spared: list[StrayTask] = []
        for executor in self._executors.values():
            try:
                for stray in await self._find_strays_of_removed_nodes(await executor.strays()):
                    if stray.is_forsaken:
                        log.warning(
                            "stopping task %s: it was started by node %s, which was removed from the cluster and "
                            "whose state directory no longer exists",
                            stray.name,
                            stray.node_id,
                        )
                        await executor.end_stray(stray.task_id)
                    else:
                        spared.append(stray)
            except ExecutorError as error:
                log.info(
                    "the %s executor cannot list or stop tasks that other nodes left behind: %s", executor.kind, error
                )
        self._report_spared_tasks(spared)

    async def _find_strays_of_removed_nodes(self, strays: tuple[StrayTask, ...]) -> list[StrayTask]:
        if not strays:
            return []
        if self.session is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "there is no session with a manager")
        nodes = tuple({stray.node_id: ForeignNode(stray.node_id, stray.cluster_id) for stray in strays}.values())
        request = FindFormerNodes(self.session.session_id, nodes)
        removed_nodes = (await self.session.dispatcher.ask(request, timeout_s=DISPATCHER_REQUEST_TIMEOUT_S)).nodes
        return [stray for stray in strays if stray.node_id in removed_nodes]

    def _report_spared_tasks(self, spared_tasks: list[StrayTask]) -> None:
        names = ", ".join(stray.name for stray in spared_tasks[:LISTED_NAMES_MAX]) + (
            ", ..." if len(spared_tasks) > LISTED_NAMES_MAX else ""
        )
        note = spared_tasks and (
            f"{len(spared_tasks)} {'task' if len(spared_tasks) == 1 else 'tasks'} of a removed node "
            f"{'is' if len(spared_tasks) == 1 else 'are'} still running on this host in case that node returns: "
            f"{names}. If the node will not return, stop each task with `docker rm -f NAME` (containers) or "
            "`kill` (processes)"
        )
        if note and note != self.note:
            log.warning("%s", note)
        self.note = note or ""


async def list_tasks_with_resources(resource_owner: Executor | TaskFileManager) -> frozenset[TaskId]:
    """Return the IDs of all tasks for which `resource_owner` holds resources, retrying until it responds."""
    reported = ""
    while True:
        try:
            return await resource_owner.known_tasks()
        except ExecutorError as error:
            if reported != str(error):  # Log each error once, or a host without an engine would repeat it forever.
                reported = str(error)
                log.info("cannot list tasks to check for leftovers (%s): %s", resource_owner.kind, reported)
            await trio.sleep(RUNTIME_RETRY_DELAY_S)


async def discard_leftovers(resource_owner: Executor | TaskFileManager, id: TaskId) -> None:
    """Delete the resources that `resource_owner` holds for a task, retrying until that succeeds."""
    log.info("removing the leftovers of task %s: it is not assigned to this node", id)
    while True:
        try:
            return await resource_owner.discard(id)
        except ExecutorError as error:
            log.warning("could not finish cleaning up task %s, will retry: %s", id, error)
            await trio.sleep(RUNTIME_RETRY_DELAY_S)
