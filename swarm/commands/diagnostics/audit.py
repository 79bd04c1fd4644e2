"""Implements `swarm audit`: who did what, from where, and with which result."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import frozen

from swarm.commands.common import output
from swarm.commands.common.context import Context, checking_usage, fail
from swarm.commands.diagnostics.events import span_of
from swarm.model.audit import AuditRecord, AuditResult
from swarm.model.text.quote import quoted
from swarm.plan.audit.query import AuditQuery
from swarm.plan.formatting import listed
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.audit import ReadAudit

HEADER = ("TIME", "USER", "FROM", "ACTION", "OBJECT", "RESULT", "DETAIL")
OBJECTS_SHOWN = 3


@frozen
class AuditOptions:
    """The filters as they were typed."""

    user: str = ""
    object: str = ""
    action: str = ""
    results: tuple[str, ...] = ()
    since: str | None = None
    until: str | None = None
    limit: int = 0


def show_records(context: Context, options: AuditOptions, now: float) -> None:
    """Print the matching records, oldest first."""
    with checking_usage():
        query = parse_query(options, now)
    try:
        batches = list(context.stream(ReadAudit(query)))
    except SwarmError as error:
        fail(error)
    records = [record for batch in batches for record in batch.records]
    if context.json:
        output.print_json([build_document(record) for record in records])
    else:
        output.print_table(HEADER, map(build_row, records), whole=True)
    if omitted := batches[0].omitted:
        output.note(f"note: {output.counted(omitted, 'older record')} not shown; --limit 0 shows all")
    if older := batches[0].older_managers:
        output.warn([f"nothing is added to the audit log until these managers are upgraded: {listed(older)}"])


def parse_query(options: AuditOptions, now: float) -> AuditQuery:
    """Return the query for these options. Raises `ValueError`."""
    for text in options.results:
        if text not in tuple(AuditResult):
            raise ValueError(f"--result {quoted(text)}: there is no such result; choose {', '.join(AuditResult)}")
    since, until = span_of("--since", options.since, options.until, now)
    results = tuple(map(AuditResult, options.results))
    return AuditQuery(options.user, options.object, options.action, results, since, until, options.limit)


def build_row(record: AuditRecord) -> Sequence[str]:
    """Return the table's cells for a record."""
    result = record.result if record.count == 1 else f"{record.result} x{record.count}"
    objects = listed(record.objects, OBJECTS_SHOWN)
    return output.time(record.at), record.user, record.source, record.action, objects, result, record.detail


def build_document(record: AuditRecord) -> dict[str, object]:
    """Return a record as a JSON object."""
    return {
        "at": record.at,
        "user": record.user,
        "source": record.source,
        "action": record.action,
        "objects": record.objects,
        "result": record.result,
        "detail": record.detail,
        "count": record.count,
        "index": record.index,
    }
