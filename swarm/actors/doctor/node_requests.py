"""Asks the examiners of nodes, over their own links or through the managers that they are connected to."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.doctor.examiner import ACTOR, NODE_S_MAX
from swarm.model.objects import Node
from swarm.model.states import NodeState
from swarm.model.versions import EXAMINATIONS
from swarm.plan.doctor.facts import READY, Answer, NoAnswer, NodeFacts
from swarm.plan.doctor.phrases import RESTART
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Ref
from swarm.wire.messages.doctor import ExamineNode, RelayExamination

R = TypeVar("R")

NODES_AT_ONCE = 50
"""Nodes that are asked at the same time. A healthy one answers within a tenth of a second."""
ANSWER_S_MAX = NODE_S_MAX + 3.0
"""For the answer of a node, with its way."""
RETURN_S = 5.0
"""For a node whose connection has just ended. It connects again within a second or two, if it can."""
AGAIN_S = 1.0
"""Between two tries."""
UPGRADE = f"swarm --version; {RESTART}"
AWAY = (
    "the machine, its daemon or its network is down. If it will not come back, remove it on a manager with "
    "`swarm node rm --force NAME`"
)
_NOT_THERE = frozenset({ErrorCode.NOT_FOUND, ErrorCode.UNAVAILABLE})


async def examine(manager: ManagerContext, node: Node) -> Answer | NoAnswer:
    """The node's facts, or why there are none. A node that changes its role or its manager is waited for."""
    until = trio.current_time() + RETURN_S
    while True:
        answer = await _examine(manager, node)
        is_changing = answer.may_return if isinstance(answer, NoAnswer) else answer.facts.state != READY
        if not is_changing or trio.current_time() >= until:
            return answer
        await trio.sleep(AGAIN_S)
        node = manager.view().node(node.id) or node


async def _examine(manager: ManagerContext, node: Node) -> Answer | NoAnswer:
    if node.status.state is NodeState.DOWN:
        return NoAnswer(AWAY)
    if node.status.state is not NodeState.READY:
        return NoAnswer(f"it is {node.status.state.name.lower()}", may_return=True)
    if node.description.version < EXAMINATIONS:
        return NoAnswer("", UPGRADE, is_old=True)
    asked_at = manager.clock.now()
    try:
        facts: NodeFacts = await ask(manager, node, ExamineNode(), RelayExamination(node.id))
    except SwarmError as error:
        if error.code is ErrorCode.INVALID:  # an earlier build of the same version
            return NoAnswer("", UPGRADE, is_old=True)
        return NoAnswer(f"it cannot be examined: {error.text}", may_return=error.code in _NOT_THERE)
    return Answer(facts, asked_at, manager.clock.now())


async def ask(manager: ManagerContext, node: Node, request: Request[R], relayed: Request[R]) -> R:
    """The answer to `request`. Managers to which the node is connected get `relayed`. Raises the `SwarmError` of the
    node, or UNAVAILABLE."""
    for ref, message in _ways_to(manager, node, request, relayed):
        try:
            return await ref.ask(message, timeout_s=ANSWER_S_MAX)
        except SwarmError as error:
            if error.code not in _NOT_THERE:
                raise
    raise SwarmError(ErrorCode.UNAVAILABLE, "no manager is connected to it now")


def _ways_to(
    manager: ManagerContext, node: Node, request: Request[R], relayed: Request[R]
) -> Iterator[tuple[Ref, Request[R]]]:
    """The node's own link, or else every manager that may have a link to it."""
    own = manager.node.actor_of(node.id, ACTOR)
    if own is not None:
        yield own, request
        return
    for other in manager.managers(ACTOR):
        yield other, relayed
