"""Messages for the audit log: nodes submit records to the leader, and admins read them."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.audit import AuditRecord
from swarm.plan.audit.query import AuditQuery
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.registry import NODES, OPERATORS, At, Lane, wire_message


@wire_message("audit.submit", to="audit", at=At.LEADER, roles=NODES)
@frozen
class SubmitRecords(Request[None]):
    """Commit audit records that are not part of any transaction. Records that a worker submits are attributed to the
    operators of that worker.
    """

    records: tuple[AuditRecord, ...]
    is_retry: bool = False
    """Whether this is a retry, in which case an earlier attempt may already have been committed."""


@frozen
class AuditBatch:
    """A batch of audit records, oldest first."""

    records: tuple[AuditRecord, ...]
    omitted: int = 0
    """The number of older matching records that were omitted because of the query's limit."""
    older_managers: tuple[str, ...] = ()
    """The managers whose version is too old to support audit records. No records are stored as long as the cluster has
    such a manager.
    """


@wire_message("audit.read", to="audit", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@audited(AuditScope.DENIALS)
@frozen
class ReadAudit(Subscribe[AuditBatch]):
    """Stream the audit records that match the query. At least one batch is sent."""

    query: AuditQuery = AuditQuery()
