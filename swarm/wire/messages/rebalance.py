"""Messages for `swarm rebalance`, which moves tasks that the scheduler would place elsewhere if it started from scratch."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.ids import TaskId
from swarm.model.users import UserRole
from swarm.plan.rebalance import TaskMove
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_change
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("rebalancer.plan", to="rebalancer", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class PlanRebalance(Request[tuple[TaskMove, ...]]):
    """List all task moves that a rebalance would make, for one service or, if `service` is empty, for all."""

    service: str = ""


@wire_message("rebalancer.begin", to="rebalancer", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("service.rebalance", m.service))
@frozen
class StartTaskMove(Request[TaskMove | None]):
    """Start the next task move. The reply is None if every task is already well placed."""

    service: str = ""


@wire_message("rebalancer.call_off", to="rebalancer", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("task.cancel-move", m.task_id))
@frozen
class CancelTaskMove(Request[None]):
    """Cancel the move of a task whose replacement is not running. Does nothing if the task has already moved."""

    task_id: TaskId
    why: str
