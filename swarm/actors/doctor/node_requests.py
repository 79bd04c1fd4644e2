"""Asks a node for its measurements, and explains why a node cannot be examined."""

from __future__ import annotations

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.doctor.examiner import EXAMINATION_TIMEOUT_S
from swarm.actors.node_calls import (
    ask_node,
)
from swarm.model.features import Feature
from swarm.model.objects import Node
from swarm.model.states import NodeState
from swarm.plan.conditions.phrases import RESTART_COMMAND
from swarm.plan.doctor.facts import READY_STATE, ExaminationFailure, TimedNodeFacts
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.doctor import ExamineNode

REPLY_TIMEOUT_S = EXAMINATION_TIMEOUT_S + 3.0
"""The timeout for a node's reply, including time in transit."""
RECONNECT_WAIT_S = 5.0
"""Seconds to wait for a node that has just disconnected. A node that is able to reconnect does so within a second or two."""
RETRY_DELAY_S = 1.0
"""Seconds between attempts to examine a node."""
UPGRADE_COMMAND = f"swarm --version; {RESTART_COMMAND}"
NODE_DOWN_MESSAGE = "the node's host, daemon or network is down"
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
        facts = await ask_node(manager.node, node.id, ExamineNode(), timeout_s=REPLY_TIMEOUT_S)
    except SwarmError as error:
        if error.code is ErrorCode.INVALID:  # an earlier build of the same version
            return ExaminationFailure("", UPGRADE_COMMAND, is_old=True)
        return ExaminationFailure(
            f"the node cannot be examined: {error.text}", may_return=error.code in _NOT_CONNECTED_CODES
        )
    return TimedNodeFacts(facts, asked_at, manager.clock.now())
