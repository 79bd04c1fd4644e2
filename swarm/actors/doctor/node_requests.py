"""Sends requests to the examiners of nodes, either directly or through the manager that each node is connected to."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.doctor.examiner import EXAMINATION_TIMEOUT_S, EXAMINER_ACTOR_NAME
from swarm.model.features import Feature
from swarm.model.objects import Node
from swarm.model.states import NodeState
from swarm.plan.doctor.facts import READY_STATE, ExaminationFailure, NodeFacts, TimedNodeFacts
from swarm.plan.doctor.phrases import RESTART_COMMAND
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Ref
from swarm.wire.messages.doctor import ExamineNode, RelayExamination

R = TypeVar("R")

CONCURRENT_NODES_MAX = 50
"""The number of nodes that are queried concurrently. A healthy node replies within 0.1 s."""
REPLY_TIMEOUT_S = EXAMINATION_TIMEOUT_S + 3.0
"""The timeout for a node's reply, including time in transit."""
RECONNECT_WAIT_S = 5.0
"""Seconds to wait for a node that has just disconnected. A node that is able to reconnect does so within a second or two."""
RETRY_DELAY_S = 1.0
"""Seconds between attempts to examine a node."""
UPGRADE_COMMAND = f"swarm --version; {RESTART_COMMAND}"
NODE_DOWN_MESSAGE = (
    "the node's host, daemon or network is down. If the node will not come back, run "
    "`swarm node rm --force NAME` on a manager"
)
_NOT_CONNECTED_CODES = frozenset({ErrorCode.NOT_FOUND, ErrorCode.UNAVAILABLE})


async def examine_node(manager: ManagerContext, node: Node) -> TimedNodeFacts | ExaminationFailure:
    """Examine a node and return its measurements, or the reason that the examination failed. Retry briefly if the node
    is changing its role or switching to another manager.
    """
    until = trio.current_time() + RECONNECT_WAIT_S
    while True:
        answer = await _examine_once(manager, node)
        is_changing = answer.may_return if isinstance(answer, ExaminationFailure) else answer.facts.state != READY_STATE
        if not is_changing or trio.current_time() >= until:
            return answer
        await trio.sleep(RETRY_DELAY_S)
        node = manager.view().node(node.id) or node


async def _examine_once(manager: ManagerContext, node: Node) -> TimedNodeFacts | ExaminationFailure:
    if node.status.state is NodeState.DOWN:
        return ExaminationFailure(NODE_DOWN_MESSAGE)
    if node.status.state is not NodeState.READY:
        return ExaminationFailure(f"the node is {node.status.state.name.lower()}", may_return=True)
    if node.description.version < Feature.NODE_DIAGNOSTICS:
        return ExaminationFailure("", UPGRADE_COMMAND, is_old=True)
    asked_at = manager.clock.now()
    try:
        facts: NodeFacts = await send_examiner_request(manager, node, ExamineNode(), RelayExamination(node.id))
    except SwarmError as error:
        if error.code is ErrorCode.INVALID:  # an earlier build of the same version
            return ExaminationFailure("", UPGRADE_COMMAND, is_old=True)
        return ExaminationFailure(
            f"the node cannot be examined: {error.text}", may_return=error.code in _NOT_CONNECTED_CODES
        )
    return TimedNodeFacts(facts, asked_at, manager.clock.now())


async def send_examiner_request(
    manager: ManagerContext, node: Node, request: Request[R], relay_request: Request[R]
) -> R:
    """Send `request` to the node's examiner and return the reply. If there is no direct link, send `relay_request` to the
    other managers.

    Raise the node's `SwarmError`, or UNAVAILABLE if no manager is connected to the node.
    """
    for ref, message in _iter_routes(manager, node, request, relay_request):
        try:
            return await ref.ask(message, timeout_s=REPLY_TIMEOUT_S)
        except SwarmError as error:
            if error.code not in _NOT_CONNECTED_CODES:
                raise
    raise SwarmError(ErrorCode.UNAVAILABLE, "no manager is currently connected to the node")


def _iter_routes(
    manager: ManagerContext, node: Node, request: Request[R], relay_request: Request[R]
) -> Iterator[tuple[Ref, Request[R]]]:
    """Yield the direct link to the node if there is one, and otherwise each manager that may have a link to it."""
    examiner = manager.node.find_actor(node.id, EXAMINER_ACTOR_NAME)
    if examiner is not None:
        yield examiner, request
        return
    for other in manager.list_manager_actors(EXAMINER_ACTOR_NAME):
        yield other, relay_request
