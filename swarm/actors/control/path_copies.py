"""Asks nodes to check and make the copies that turn bind mounts into volumes. The logic is in `plan/stacks/path_copies.py`.

A node runs a copy like a step of `swarm import compose`, so the copy outlives the request that started it. A new leader
polls the same attempt, and the copy continues. If the node's daemon restarts, the copy starts over, at most
`RESTARTS_MAX` times.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.control.host_checks import STORE_REQUEST_TIMEOUT_S, fetch_path_facts
from swarm.actors.node_calls import OUTCOME_UNKNOWN_CODES, NodeNotConnected, ask_node
from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.model.changes import Kind
from swarm.model.compose_projects import ImportAction, ImportStep, StepStatus
from swarm.model.ids import NodeId
from swarm.model.path_records import build_copy_step
from swarm.model.stacks import CopyCheck, PathCopy
from swarm.model.store.view import StoreView
from swarm.model.users import User
from swarm.plan.nodes import host_paths
from swarm.plan.stacks import path_copies
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.compose_imports import RunStepOnNode
from swarm.wire.messages.stacks import CheckPathCopy

STORE_WATCH_WINDOW = 256
NODE_TIMEOUT_S = 20.0
"""Seconds to wait for a node, which may first have to start its transfer process."""
RETRY_DELAY_S = 1.0
SILENCE_S_MAX = 900.0
"""Seconds without a reply from its node after which a copy fails. A reboot takes less."""
RESTARTS_MAX = 2
"""The maximum number of times that an interrupted copy starts over. The services are down during a copy, and the copy
itself may be the cause of the interruptions.
"""
ERROR_LENGTH_MAX = 500


async def check_path_copy(manager: ManagerContext, view: StoreView, user: User, request: CheckPathCopy) -> CopyCheck:
    """Return the node that can copy a directory, or the obstacle. Nothing is changed."""
    if obstacle := path_copies.check_requester(view, user):
        return obstacle
    nodes = filter(host_paths.can_check_host, host_paths.list_binding_nodes(view))
    facts = await fetch_path_facts(manager, {node.id: [request.source] for node in nodes})
    check = path_copies.check_copy(manager.view(), request.name, request.source, request.volume, facts)
    if not check.node_id:
        return check
    key, attempt = f"{request.name}/check/{request.volume}", manager.entropy.new()
    step = ImportStep(key, ImportAction.CHECK_PATH, attempt, request.source, request.volume)
    obstacle = CopyCheck(obstacle=f"{check.hostname} did not respond in time", remedy="try again")
    with trio.move_on_after(NODE_TIMEOUT_S):
        try:
            while not (status := await _run_step(manager, check.node_id, step)).is_done:
                pass
        except SwarmError as error:
            return CopyCheck(obstacle=f"on {check.hostname}, {error.text}", remedy="correct that, and deploy again")
        return CopyCheck(obstacle=f"on {check.hostname}, {status.text}", is_permanent=True) if status.text else check
    return obstacle


async def _run_step(
    manager: ManagerContext, node_id: NodeId, step: ImportStep, *, is_follow_up: bool = False
) -> StepStatus:
    return await ask_node(manager.node, node_id, RunStepOnNode(step, is_follow_up), timeout_s=NODE_TIMEOUT_S)


class PathCopier(Actor):
    """The `path-copies` actor, which stores the result of each attempt while this manager leads in `term`."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        self._manager, self._term = manager, term
        self._followed: set[str] = set()
        """The attempts that have a job."""

    async def on_start(self) -> None:
        self.keep_subscribed(self._manager.store, WatchStore(frozenset({Kind.STACK_PATHS})), window=STORE_WATCH_WINDOW)

    @handles(Committed)
    def handle_committed(self, message: Committed, turn: Turn[None]) -> None:
        due = path_copies.list_due_copies(message.view)
        for stack, copy in due:
            if copy.attempt not in self._followed:
                self.job(self._follow_copy, stack, copy)
        self._followed = {copy.attempt for _, copy in due}

    async def _follow_copy(self, stack: str, copy: PathCopy) -> None:
        error = await self._wait_for_node(stack, copy)
        while error is not None and self._is_due(stack, copy):
            result = path_copies.record_copy_result(self._manager.view(), stack, copy, error[:ERROR_LENGTH_MAX])
            with suppress(SwarmError):
                request = ProposeChanges((result,), self._term, audit=None)
                await self._manager.store.ask(request, timeout_s=STORE_REQUEST_TIMEOUT_S)
            await trio.sleep(RETRY_DELAY_S)

    async def _wait_for_node(self, stack: str, copy: PathCopy) -> str | None:
        """Return the copy's error, an empty string once it is staged, or None if it is no longer wanted."""
        step, replied_at = build_copy_step(stack, copy), trio.current_time()
        has_begun, restarts, cause = False, 0, "the node's daemon restarted"
        while self._is_due(stack, copy):
            try:
                if (await _run_step(self._manager, copy.node_id, step, is_follow_up=has_begun)).is_done:
                    return ""
                has_begun, replied_at = True, trio.current_time()
            except SwarmError as error:
                if has_begun and error.code is ErrorCode.OUT_OF_DATE:  # the node is no longer copying
                    has_begun, restarts = False, restarts + 1
                    if restarts > RESTARTS_MAX:
                        return f"it was interrupted {restarts} times: {cause}"
                    continue
                is_temporary = isinstance(error, NodeNotConnected) or error.code in OUTCOME_UNKNOWN_CODES
                if not is_temporary or trio.current_time() > replied_at + SILENCE_S_MAX:
                    return error.text
                cause = error.text
                await trio.sleep(RETRY_DELAY_S)
        return None

    def _is_due(self, stack: str, copy: PathCopy) -> bool:
        return (stack, copy) in path_copies.list_due_copies(self._manager.view())
