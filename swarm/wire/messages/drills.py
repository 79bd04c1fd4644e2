"""`swarm drill`: one machine stands still for a while, and another manager measures what becomes of the cluster."""

from __future__ import annotations

from attrs import frozen

from swarm.model.ids import NodeId
from swarm.plan.drills import DrillReport
from swarm.runtime.message import Request
from swarm.wire.registry import MANAGERS, OPERATORS, At, wire_message


@wire_message("drills.start", to="drills", at=At.MANAGER, roles=OPERATORS)
@frozen
class StartDrill(Request[str]):
    """Have a machine stand still. Answers with the drill's id. PRECONDITION: something is missing already, the managers would
    have no majority, or data would be lost."""

    node_id: NodeId
    seconds: float
    is_tried: bool = False
    """Only say whether it could begin."""
    accepts_data_loss: bool = False
    """Begin even if a service would continue on older or empty data."""


@wire_message("drills.report", to="drills", at=At.MANAGER, roles=OPERATORS)
@frozen
class GetDrill(Request[DrillReport]):
    """What was measured so far. NOT_FOUND: no manager that answers knows the drill."""

    id: str


@wire_message("drills.stand_still", to="drills", at=At.NODE, roles=MANAGERS)
@frozen
class StandStill(Request[None]):
    """Stand still in a moment, with all tasks, and go on by itself. NOT_FOUND: the node is neither this one nor connected
    here."""

    node_id: NodeId
    seconds: float
