"""Implements `swarm audit`, which shows who did what in the cluster, from where, and with what result."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import Context, fail, report_usage_errors
from swarm.commands.diagnostics.events import parse_time_range
from swarm.model.audit import AuditRecord, AuditResult
from swarm.model.text.quantities import pluralize
from swarm.model.text.quote import quote_input
from swarm.plan.audit.query import AuditQuery
from swarm.plan.formatting import format_list
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.audit import ReadAudit

AUDIT_HEADER = ("TIME", "USER", "FROM", "ACTION", "OBJECT", "RESULT", "CREDENTIAL", "DETAIL")
OBJECTS_SHOWN_MAX = 3


@frozen
class AuditOptions:
    """The filter flags of `swarm audit`, as typed by the user."""

    user: str = ""
    object: str = ""
    action: str = ""
    results: tuple[str, ...] = ()
    since: str | None = None
    until: str | None = None
    limit: int = 0
    credential: str = ""


def show_audit_records(context: Context, options: AuditOptions, now: float) -> None:
    """Print the matching records, oldest first."""
    with report_usage_errors():
        query = parse_audit_query(options, now)
    try:
        batches = list(context.stream(ReadAudit(query)))
    except SwarmError as error:
        fail(error)
    records = [record for batch in batches for record in batch.records]
    if context.json:
        output.print_json([build_audit_document(record) for record in records])
    else:
        output.print_table(AUDIT_HEADER, map(build_audit_row, records), no_truncate=True)
    if omitted := batches[0].omitted:
        output.note(f"note: {pluralize(omitted, 'older record')} not shown; use --limit 0 to show all records")
    if older := batches[0].older_managers:
        output.warn([f"nothing is added to the audit log until these managers are upgraded: {format_list(older)}"])


def parse_audit_query(options: AuditOptions, now: float) -> AuditQuery:
    """Return the query for these options. Raises `ValueError`."""
    for text in options.results:
        if text not in tuple(AuditResult):
            raise ValueError(f"--result {quote_input(text)}: unknown result; choose from {', '.join(AuditResult)}")
    since, until = parse_time_range("--since", options.since, options.until, now)
    results = tuple(map(AuditResult, options.results))
    return AuditQuery(
        options.user, options.object, options.action, results, since, until, options.limit, options.credential
    )


def build_audit_row(record: AuditRecord) -> Sequence[str]:
    """Return the table's cells for a record."""
    result = record.result if record.count == 1 else f"{record.result} x{record.count}"
    objects = format_list(record.objects, OBJECTS_SHOWN_MAX)
    time = output.format_time(record.at)
    return time, record.user, record.source, record.action, objects, result, record.credential, record.detail


def build_audit_document(record: AuditRecord) -> dict[str, object]:
    """Return a record as a JSON object."""
    return {
        "at": record.at,
        "user": record.user,
        "source": record.source,
        "credential": record.credential,
        "action": record.action,
        "objects": record.objects,
        "result": record.result,
        "detail": record.detail,
        "count": record.count,
        "index": record.index,
    }
