"""`swarm what-if`: an operator asks the leader what would become of the tasks."""

from __future__ import annotations

from attrs import frozen

from swarm.plan.what_if.results import Foresight
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("control.foresee", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class Foresee(Request[Foresight]):
    """What would happen if these machines were lost, drained and added, all at once. Nodes are named as people name them.

    NOT_FOUND names an unknown node. INVALID: nothing or too much is asked for.
    """

    lost: tuple[str, ...] = ()
    drained: tuple[str, ...] = ()
    added: int = 0
    like: str = ""
    """The node that the added ones resemble. Empty for the worker with the most room, or any node without workers."""
