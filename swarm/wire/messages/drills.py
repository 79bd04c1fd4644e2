"""Messages for `swarm drill`: one node is frozen for a while, and another manager measures the effect on the cluster."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.plan.drills import DrillReport
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_host_change
from swarm.wire.registry import MANAGERS, OPERATORS, At, wire_message


@wire_message("drills.start", to="drills", at=At.MANAGER, roles=OPERATORS)
@audited(lambda m: describe_host_change("node.drill", m.node_id, detail=f"{m.seconds:g} s", is_dry_run=m.is_tried))
@frozen
class StartDrill(Request[str]):
    """Start a drill that freezes a node, and return the drill's ID.

    Fails with PRECONDITION if the cluster is already degraded, the managers would lose their quorum, or data would be
    lost.
    """

    node_id: NodeId
    seconds: float
    is_tried: bool = False
    """Whether this is a dry run, which only checks that the drill could start."""
    accepts_data_loss: bool = False
    """Whether to start even if a service would continue with stale or empty data."""


@wire_message("drills.report", to="drills", at=At.MANAGER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class GetDrill(Request[DrillReport]):
    """Get a drill's measurements so far. Fails with NOT_FOUND if no reachable manager knows the drill."""

    id: str


@wire_message("drills.stand_still", to="drills", at=At.NODE, roles=MANAGERS)
@frozen
class FreezeNode(Request[None]):
    """Freeze a node and all its tasks after a short delay. The node resumes by itself after `seconds`.

    Fails with NOT_FOUND if the node is neither the receiver nor connected to it.
    """

    node_id: NodeId
    seconds: float
