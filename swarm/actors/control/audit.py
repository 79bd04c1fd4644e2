"""The actor `audit`: commits the records that nodes submit, and answers `swarm audit`.

The record of a change does not pass through here. The store appends it to the change's own transaction.
"""

from __future__ import annotations

import logging
from typing import Final

import trio
from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import COMMIT_TIMEOUT_S, OperatorsActor, ending
from swarm.actors.control.slices import in_slices
from swarm.actors.store.messages import ProposeChanges
from swarm.ca.identity import PeerRole
from swarm.model.audit import AuditRecord, AuditResult, Retention, format_record, sanitize_record
from swarm.model.changes import AppendAudit
from swarm.model.ids import Instant
from swarm.model.store.node_names import node_name
from swarm.plan.audit.backlog import BATCH_MAX, TokenBuckets
from swarm.plan.audit.query import AuditQuery, select_records
from swarm.plan.audit.records import resolve_record
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.audit import AuditBatch, ReadAudit, SubmitRecords

log = logging.getLogger(__name__)

RECORDS_PER_ITEM: Final = 200
WORKER_BURST: Final = 3 * BATCH_MAX
WORKER_RATE_PER_S: Final = 5.0
"""The number of audit records per second that the leader accepts from one worker."""
WORKER_OBJECTS_MAX: Final = 1
"""The maximum number of objects in a worker's record. Its requests concern one task, container or image."""
COUNT_MAX: Final = 2**31
DELAY_S_MAX: Final = 7 * 86400.0
"""How far a worker may date a record back. It may have been cut off for that long."""
PENDING_WAIT_S: Final = 5.0
PENDING_POLL_S: Final = 0.25


class AuditApi(OperatorsActor):
    """Serves `swarm/wire/messages/audit.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._worker_buckets = TokenBuckets(WORKER_BURST, WORKER_RATE_PER_S)

    @on(SubmitRecords)
    def submit(self, request: SubmitRecords, turn: Turn[None]) -> None:
        """Commit a node's records in one entry."""
        records = request.records
        if len(records) > BATCH_MAX:
            raise SwarmError(ErrorCode.INVALID, f"a batch has at most {BATCH_MAX} audit records")
        if turn.caller.role == PeerRole.WORKER.value:
            node_id, now = turn.caller.node_id, self._clock.now()
            if not self._worker_buckets.take(node_id, trio.current_time(), max(1, len(records))):
                raise SwarmError(ErrorCode.UNAVAILABLE, "this node submits too many audit records; try again later")
            records = tuple([restrict_to_worker(record, node_id, now) for record in records])
        self.answer_in_job(turn, self._commit_records, records, request.is_retry)

    async def _commit_records(self, records: tuple[AuditRecord, ...], is_retry: bool) -> None:
        if is_retry:
            await self._wait_for_pending_entries()
        view = await self._barrier() if is_retry else self._local()
        resolved = [resolve_record(view, record) for record in records]
        new = [record for record in resolved if not (is_retry and view.audit.has_recent(record))]
        if new and not view.audit.older_managers:
            groups = tuple([(AppendAudit(record),) for record in new])
            await self._store.ask(ProposeChanges(groups), timeout_s=COMMIT_TIMEOUT_S)
        for record in new:
            log.info("audit: %s", format_record(record))

    async def _wait_for_pending_entries(self) -> None:
        """Wait until the entries that are in the Raft log now are committed. Raises UNAVAILABLE if that takes too long.

        An earlier attempt may be among them, for example while a disk is full. The store does not show it yet, so the
        retry would propose the same records again.
        """
        last_index = (await self._raft_status()).last_index
        with trio.move_on_after(PENDING_WAIT_S):
            while (await self._raft_status()).commit_index < last_index:  # noqa: ASYNC110  # Raft has no such event
                await trio.sleep(PENDING_POLL_S)
            return
        raise SwarmError(ErrorCode.UNAVAILABLE, "earlier changes are not committed yet; try again later")

    @on(ReadAudit)
    def read(self, request: ReadAudit, turn: StreamTurn[AuditBatch]) -> None:
        """Stream the records that match the query."""
        turn.sink.on_close(self._tell_in_job(turn, self._send_records, request.query, turn.sink).cancel)

    async def _send_records(self, query: AuditQuery, sink: Sink[AuditBatch]) -> None:
        with ending(sink):
            await self._manager.router.audit.flush()
            view = await self._barrier()
            older = tuple(sorted(node_name(view, node_id) for node_id in view.audit.older_managers))
            records, omitted = await in_slices(select_records(view.audit.list_pages(), query))
            for start in range(0, max(len(records), 1), RECORDS_PER_ITEM):
                await sink.send(AuditBatch(tuple(records[start : start + RECORDS_PER_ITEM]), omitted, older))


def restrict_to_worker(record: AuditRecord, node_id: str, now: Instant) -> AuditRecord:
    """Return a worker's record, limited to what a worker is trusted to report.

    A stolen worker must not speak for another principal, claim a committed change, or use the space of changes.
    """
    is_rejection = record.retention is Retention.REJECTIONS
    return sanitize_record(
        evolve(
            record,
            at=record.at if now - DELAY_S_MAX <= record.at <= now else now,
            author=record.author if record.principal == node_id and len(record.author) < 100 else node_id,
            objects=record.objects[:WORKER_OBJECTS_MAX],
            result=AuditResult.ALLOWED if record.result is AuditResult.OK else record.result,
            retention=Retention.REJECTIONS if is_rejection else Retention.ACCESS,
            count=min(max(record.count, 1), COUNT_MAX),
        )
    )
