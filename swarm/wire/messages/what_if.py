"""Messages for `swarm what-if`: an operator asks the leader how a change of nodes would affect the tasks."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.reports.recovery_sources import AffectedVolume
from swarm.model.users import UserRole
from swarm.plan.what_if.results import WhatIfResult
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("control.foresee", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class RunWhatIf(Request[WhatIfResult]):
    """Simulate losing, draining and adding these nodes, all at once. Nodes are identified as on the command line.

    Fails with NOT_FOUND for an unknown node, and with INVALID if the scenario is empty or too large.
    """

    lost: tuple[str, ...] = ()
    drained: tuple[str, ...] = ()
    added: int = 0
    like: str = ""
    """The node to use as a template for added nodes. Empty means the node with the most memory, preferring ready nodes
    and then workers.
    """


@wire_message("what_if.node_volumes", to="control", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class PreviewNodeLoss(Request[tuple[AffectedVolume, ...]]):
    """List the volumes that have data on a node, each with what can replace it."""

    who: str
