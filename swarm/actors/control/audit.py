"""The `audit` actor: commits the audit records that nodes submit, and serves `swarm audit`.

The record of a change does not pass through here. The store appends it to the change's own transaction.
"""

from __future__ import annotations

import logging
from typing import Final

import trio
from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import COMMIT_TIMEOUT_S, OperatorApiActor, closing_sink
from swarm.actors.control.slices import run_in_slices
from swarm.actors.store.messages import ProposeChanges
from swarm.ca.identity import PeerRole
from swarm.model.audit import AuditRecord, AuditResult, Retention, format_record, sanitize_record
from swarm.model.changes import AppendAudit
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.plan.audit.backlog import BATCH_RECORDS_MAX, TokenBuckets
from swarm.plan.audit.query import AuditQuery, select_records
from swarm.plan.audit.records import resolve_audit_record_names
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.audit import AuditBatch, ReadAudit, SubmitRecords

log = logging.getLogger(__name__)

RECORDS_PER_STREAM_ITEM: Final = 200
WORKER_RECORDS_BURST: Final = 3 * BATCH_RECORDS_MAX
WORKER_RECORDS_PER_S: Final = 5.0
"""The number of audit records per second that the leader accepts from one worker."""
WORKER_OBJECTS_MAX: Final = 1
"""The maximum number of objects in an audit record from a worker. Each request that a worker handles concerns a single
task, container or image.
"""
RECORD_COUNT_FIELD_MAX: Final = 2**31
RECORD_BACKDATE_MAX_S: Final = 7 * 86400.0
"""The maximum number of seconds by which a worker may backdate an audit record. A worker submits records late if it was
disconnected.
"""
PENDING_ENTRIES_TIMEOUT_S: Final = 5.0
PENDING_ENTRIES_POLL_INTERVAL_S: Final = 0.25


class AuditApi(OperatorApiActor):
    """The audit API actor. Handles the messages in `swarm/wire/messages/audit.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._worker_buckets = TokenBuckets(WORKER_RECORDS_BURST, WORKER_RECORDS_PER_S)

    @handles(SubmitRecords)
    def submit(self, request: SubmitRecords, turn: Turn[None]) -> None:
        """Commit a node's audit records in a single Raft entry."""
        records = request.records
        if len(records) > BATCH_RECORDS_MAX:
            raise SwarmError(ErrorCode.INVALID, f"a batch can contain at most {BATCH_RECORDS_MAX} audit records")
        if turn.caller.role == PeerRole.WORKER.value:
            node_id, now = turn.caller.node_id, self._clock.now()
            if not self._worker_buckets.take(node_id, trio.current_time(), max(1, len(records))):
                raise SwarmError(
                    ErrorCode.UNAVAILABLE, "this node is submitting too many audit records; try again later"
                )
            records = tuple([sanitize_worker_record(record, node_id, now) for record in records])
        self.answer_in_job(turn, self._commit_records, records, request.is_retry)

    async def _commit_records(self, records: tuple[AuditRecord, ...], is_retry: bool) -> None:
        # An earlier attempt may have succeeded, so a retry needs an up-to-date view to skip the records it already wrote.
        if is_retry:
            await self._wait_for_pending_entries()
        view = await self._read_latest_view() if is_retry else self._local_view()
        resolved = [resolve_audit_record_names(view, record) for record in records]
        new = [record for record in resolved if not (is_retry and view.audit.has_recent_duplicate(record))]
        if new and view.versions.supports(Feature.ACCESS_CONTROL):
            groups = tuple([(AppendAudit(record),) for record in new])
            await self._store.ask(ProposeChanges(groups), timeout_s=COMMIT_TIMEOUT_S)
        for record in new:
            log.info("audit: %s", format_record(record))

    async def _wait_for_pending_entries(self) -> None:
        """Wait until all entries that are currently in the Raft log are committed. Raise UNAVAILABLE if that takes too
        long.

        The uncommitted entries may include an earlier attempt to write the same audit records, for example while a disk
        is full. The store does not show that attempt yet, so a retry that did not wait would propose the records twice.
        """
        last_index = (await self._fetch_raft_status()).last_index
        with trio.move_on_after(PENDING_ENTRIES_TIMEOUT_S):
            while (await self._fetch_raft_status()).commit_index < last_index:  # noqa: ASYNC110  # Raft has no such event
                await trio.sleep(PENDING_ENTRIES_POLL_INTERVAL_S)
            return
        raise SwarmError(
            ErrorCode.UNAVAILABLE,
            "cannot write the audit records until earlier Raft log entries are committed; try again later",
        )

    @handles(ReadAudit)
    def read(self, request: ReadAudit, turn: StreamTurn[AuditBatch]) -> None:
        """Stream the records that match the query."""
        turn.sink.on_close(self._stream_in_job(turn, self._send_records, request.query, turn.sink).cancel)

    async def _send_records(self, query: AuditQuery, sink: Sink[AuditBatch]) -> None:
        with closing_sink(sink):
            await self._manager.router.audit.flush()
            view = await self._read_latest_view()
            older = tuple(view.versions.list_older_managers(Feature.ACCESS_CONTROL))
            records, omitted = await run_in_slices(select_records(view.audit.list_pages(), query))
            for start in range(0, max(len(records), 1), RECORDS_PER_STREAM_ITEM):
                await sink.send(AuditBatch(tuple(records[start : start + RECORDS_PER_STREAM_ITEM]), omitted, older))


def sanitize_worker_record(record: AuditRecord, node_id: str, now: Instant) -> AuditRecord:
    """Return a worker's audit record, restricted to what a worker is trusted to report.

    A compromised worker must not impersonate another principal, claim a committed change, or consume the retention
    space reserved for changes.
    """
    is_rejection = record.retention is Retention.REJECTIONS
    return sanitize_record(
        evolve(
            record,
            at=record.at if now - RECORD_BACKDATE_MAX_S <= record.at <= now else now,
            author=record.author if record.principal == node_id and len(record.author) < 100 else node_id,
            objects=record.objects[:WORKER_OBJECTS_MAX],
            result=AuditResult.ALLOWED if record.result is AuditResult.OK else record.result,
            retention=Retention.REJECTIONS if is_rejection else Retention.ACCESS,
            credential="",
            count=min(max(record.count, 1), RECORD_COUNT_FIELD_MAX),
        )
    )
