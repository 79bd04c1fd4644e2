"""Creates a node's audit records. Every request passes through here before it reaches an actor, however it arrived.

A record reaches the store in one of three ways:

- A change is recorded in its own transaction: `AuditedRequest` travels with the caller, and the store appends the
  record.
- An exec or file copy is submitted to the leader first, and the request waits for the commit.
- A rejection is submitted in the background, coalesced and rate-limited.

Submissions go out one batch at a time, and at most once per `AUDIT_BATCH_INTERVAL_S` if no request is waiting for them.
A flood of rejections therefore costs one Raft entry per second per node. Without a leader, a request still runs, since
that is when exec is needed most; its record waits in memory and is written to the daemon's log. No task or timer exists
while no records are pending.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias, TypeVar

import trio
from attrs import evolve

from swarm.backoff import compute_backoff_delay_s
from swarm.ca.identity import PeerRole
from swarm.model.audit import AuditedRequest, AuditRecord, AuditResult, Retention, format_record, sanitize_record
from swarm.model.ids import Instant, NodeId
from swarm.model.users import USER_PREFIX
from swarm.plan.audit.backlog import (
    BATCH_RECORDS_MAX,
    AuditBacklog,
    CoalescingKey,
    RepeatFilter,
    TokenBuckets,
    build_coalescing_key,
)
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Ref
from swarm.wire.audit_rules import AuditOperation, AuditScope, AuditTiming, describe_request, get_audit_scope
from swarm.wire.messages.audit import SubmitRecords

log = logging.getLogger(__name__)

AUDIT_BATCH_INTERVAL_S: Final = 1.0
AUDIT_COMMIT_TIMEOUT_S: Final = 2.0
"""The maximum time that a request waits for its record to commit."""
SUBMIT_TIMEOUT_S: Final = 10.0
RETRY_DELAY_MAX_S: Final = 8.0
URGENT_RECORDS_BURST: Final = 200
URGENT_RECORDS_PER_S: Final = 10.0
"""The per-user rate limit, in requests per second, for submitting audit records immediately. The records of further
requests wait for the next regular batch, so that they do not each cause a Raft entry.
"""
_OUTCOME_UNKNOWN_CODES: Final = frozenset({ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE, ErrorCode.ACTOR_DIED})

R = TypeVar("R")
LeaderRefFinder: TypeAlias = Callable[[], Ref | None]
"""A function that returns a reference to the leader's `audit` actor, or None while this node is not connected."""


def format_author(caller: Caller, local_node_id: NodeId) -> NodeId:
    """Return the author to record for a request.

    A user is shown as `@anna`. For any other caller, the author is the node where the command ran, prefixed by the
    login name if it is known. `local_node_id` is used for a request that arrived on this node's own socket.
    """
    if caller.role == PeerRole.PERSON.value:
        return NodeId(f"{USER_PREFIX}{caller.node_id}")
    node = NodeId(caller.node_id) or local_node_id
    return NodeId(f"{caller.login_name}{USER_PREFIX}{node}") if caller.login_name else node


class AuditTrail:
    """A node's queue of audit records for the leader. It records nothing until `connect` is called."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.explain_full_log: Callable[[AuditRecord], str] | None = None
        """A function that returns the reason why the audit log has no space for a record, or an empty string if it has
        space. The function is set only on managers, because users connect to managers.
        """
        self._nursery = nursery
        self._node_id = NodeId("")
        self._now: Callable[[], Instant] = lambda: Instant(0.0)
        self._find_leader: LeaderRefFinder | None = None
        self._backlogs = {retention: AuditBacklog() for retention in Retention}
        self._waiters: dict[CoalescingKey, trio.Event] = {}
        """An event for each record that a request is waiting on, keyed by the record's coalescing key. The event is set
        after the record is committed, or after a failed attempt.
        """
        self._repeats = RepeatFilter()
        self._urgent_buckets = TokenBuckets(URGENT_RECORDS_BURST, URGENT_RECORDS_PER_S)
        self._urgent = trio.Event()
        """The event that triggers the next batch without waiting for the batch interval."""
        self._drained: trio.Event | None = None
        """The event that is set once all records are committed. None while no records are pending."""
        self._is_sending = False
        self._is_failing = False

    def connect(self, node_id: NodeId, now: Callable[[], Instant], find_leader: LeaderRefFinder) -> None:
        """Start recording as the given cluster node."""
        self._node_id, self._now, self._find_leader = node_id, now, find_leader

    def disconnect(self) -> None:
        """Stop recording audit records. This is needed because the Docker API server outlives the node, and may still
        report a request after the nursery has closed.
        """
        self._find_leader = None

    # --- requests --------------------------------------------------------------------------------------------------
    def start_request(self, caller: Caller, tag: str, message: object) -> tuple[Caller, AuditOperation | None]:
        """Prepare to audit an authorized request.

        Return the `Caller` to pass to the receiving actor, and the operation that must be recorded before delivery, if
        any. Raises DENIED if the audit log has no space to record the caller's change.
        """
        if get_audit_scope(tag) is not AuditScope.ALL or self._find_leader is None:
            return caller, None
        operation = describe_request(tag, message)
        if operation.timing is AuditTiming.TRANSACTION:
            record = self._build_record(caller, operation, AuditResult.OK)
            self._require_audit_log_space(record)
            return evolve(caller, audit=AuditedRequest(record)), None
        return caller, operation if operation.timing is AuditTiming.BEFORE else None

    def finish_request(self, caller: Caller, tag: str, message: object, error: SwarmError | None) -> None:
        """Record the outcome of a request. Do nothing if the request's transaction already contains the record, or if
        the request does not need a record.
        """
        audited = caller.audit
        if audited is not None and audited.is_committed:
            return
        if error is None:
            if audited is not None:
                self._enqueue_record(
                    evolve(audited.record, result=AuditResult.UNCHANGED, retention=Retention.REJECTIONS)
                )
            return
        if (
            get_audit_scope(tag) is AuditScope.INTERNAL or error.code is ErrorCode.NOT_LEADER
        ):  # a NOT_LEADER request is retried on the leader
            return
        if audited is not None and audited.is_proposed and error.code in _OUTCOME_UNKNOWN_CODES:
            return  # recording a failure could be wrong: if the transaction does commit, so does its record
        operation = describe_request(tag, message)
        if error.code is ErrorCode.DENIED or operation.timing is not AuditTiming.NEVER:
            self.record_refusal(caller, operation, error)

    async def run(self, caller: Caller, tag: str, message: object, deliver: Callable[[Caller], Awaitable[R]]) -> R:
        """Run and audit an authorized request that originates on this node and is addressed to a local actor. `deliver`
        sends the request to the actor.
        """
        try:
            caller, first = self.start_request(caller, tag, message)
            if first is not None:
                await self.record_first(caller, first)
            answer = await deliver(caller)
        except SwarmError as error:
            self.finish_request(caller, tag, message, error)
            raise
        self.finish_request(caller, tag, message, None)
        return answer

    # --- records outside of transactions ---------------------------------------------------------------------------
    def record_refusal(self, caller: Caller, operation: AuditOperation, error: SwarmError) -> None:
        """Record that a request was denied or has failed."""
        if error.code is ErrorCode.DENIED:
            result, reason = AuditResult.DENIED, error.text
        else:  # the text of a validation error may quote any part of the request
            result, reason = AuditResult.FAILED, error.code.value
        detail = "; ".join(filter(None, [reason, operation.detail]))
        self._enqueue_record(
            self._build_record(caller, evolve(operation, detail=detail, retention=Retention.REJECTIONS), result)
        )

    def record_later(self, caller: Caller, operation: AuditOperation) -> None:
        """Record an authorized request in the background. Use this for requests that clients poll."""
        self._enqueue_record(self._build_record(caller, operation, AuditResult.ALLOWED))

    async def record_first(self, caller: Caller, operation: AuditOperation) -> None:
        """Record an authorized request, and wait until the record is committed or the leader proves unreachable.

        Raises UNAVAILABLE if too many of the caller's records are waiting, and DENIED if the log has no space for
        them: the request must not run without a record.
        """
        if self._find_leader is None:
            return
        record = sanitize_record(self._build_record(caller, operation, AuditResult.ALLOWED))
        repeat_key = record.source, *build_coalescing_key(record)
        if operation.is_repetitive and self._repeats.is_repeat(repeat_key, trio.current_time()):
            return
        self._require_audit_log_space(record)
        key = self._backlogs[record.retention].add(record)
        is_user = caller.role == PeerRole.PERSON.value
        if key is None and is_user:
            raise SwarmError(
                ErrorCode.UNAVAILABLE, "too many of your requests are waiting for the audit log; try again"
            )
        if key is None:  # never lock a local operator out of their own node
            log.info("audit: %s", format_record(record))
            self._enqueue_record(record)
            return
        self._repeats.add(repeat_key, trio.current_time())
        committed = self._waiters.setdefault(key, trio.Event())
        if not is_user or self._urgent_buckets.take(record.principal, trio.current_time()):
            self._urgent.set()
        self._start_sending()
        with trio.move_on_after(AUDIT_COMMIT_TIMEOUT_S) as waiting:
            await committed.wait()
        if waiting.cancelled_caught or self._is_failing:
            log.info("audit record not committed yet: %s", format_record(record))

    async def flush(self) -> None:
        """Send the pending records now, and wait briefly for them to commit."""
        if self._drained is not None:
            self._urgent.set()
            with trio.move_on_after(AUDIT_COMMIT_TIMEOUT_S):
                await self._drained.wait()

    def _require_audit_log_space(self, record: AuditRecord) -> None:
        if self.explain_full_log is not None and (reason := self.explain_full_log(record)):
            raise SwarmError(ErrorCode.DENIED, reason)

    def _build_record(self, caller: Caller, operation: AuditOperation, result: AuditResult) -> AuditRecord:
        author = "" if caller.role == PeerRole.ANONYMOUS.value else format_author(caller, self._node_id)
        source = caller.address or "the daemon"
        objects = operation.objects
        if operation.action in ("node.stop", "node.leave"):
            objects = (f"node/{self._node_id}",)
        detail, retention = operation.detail, operation.retention
        return AuditRecord(
            self._now(),
            author,
            source,
            operation.action,
            objects,
            result,
            detail,
            retention,
            credential=caller.credential,
        )

    def _enqueue_record(self, record: AuditRecord) -> None:
        if self._find_leader is not None:
            self._backlogs[record.retention].offer(sanitize_record(record), trio.current_time())
            self._start_sending()

    # --- sending ---------------------------------------------------------------------------------------------------
    def _start_sending(self) -> None:
        if self._drained is None:
            self._drained = trio.Event()
        if not self._is_sending:
            self._is_sending = True
            self._nursery.start_soon(self._send_batches)

    async def _send_batches(self) -> None:
        """Send batches until a full `AUDIT_BATCH_INTERVAL_S` passes without a new record."""
        try:
            while batch := self._take_batch():
                self._urgent = trio.Event()
                waiters = [self._waiters.pop(key) for key in batch if key in self._waiters]
                await self._submit_batch(tuple(batch.values()), waiters)
                if self._drained is not None and not any(self._backlogs.values()):
                    self._drained.set()
                    self._drained = None
                if self._waiters and len(batch) == BATCH_RECORDS_MAX:
                    continue  # one user's burst must not make the requests behind it wait for the batch interval
                with trio.move_on_after(AUDIT_BATCH_INTERVAL_S):
                    await self._urgent.wait()
        finally:
            self._is_sending = False

    def _take_batch(self) -> dict[CoalescingKey, AuditRecord]:
        """Remove and return a batch of the oldest pending records. Records of rejected requests come last, so that a
        flood of rejections does not delay an exec request that is waiting for its record.
        """
        batch: dict[CoalescingKey, AuditRecord] = {}
        for backlog in self._backlogs.values():
            batch |= backlog.take(BATCH_RECORDS_MAX - len(batch))
        return batch

    async def _submit_batch(self, records: tuple[AuditRecord, ...], waiters: list[trio.Event]) -> None:
        """Submit a batch of records, retrying until the leader commits or rejects it. The `waiters` events are set
        after the first attempt.
        """
        failures = 0
        while True:
            error = await self._submit_to_leader(SubmitRecords(records, is_retry=failures > 0))
            self._is_failing = error is not None
            for waiter in waiters:
                waiter.set()
            if error is None:
                return
            if error.code in (ErrorCode.INVALID, ErrorCode.DENIED):  # an older leader, or this node was removed
                for record in records:
                    log.info("audit record could not be stored: %s", format_record(record))
                return
            # The leader is unreachable, so also release the requests whose records are in later batches.
            waiters, self._waiters = [*self._waiters.values()], {}
            for waiter in waiters:
                waiter.set()
            failures += 1
            self._urgent = trio.Event()
            with trio.move_on_after(compute_backoff_delay_s(AUDIT_BATCH_INTERVAL_S, RETRY_DELAY_MAX_S, failures)):
                await self._urgent.wait()

    async def _submit_to_leader(self, request: SubmitRecords) -> SwarmError | None:
        leader = None if self._find_leader is None else self._find_leader()
        if leader is None:
            return SwarmError(ErrorCode.UNAVAILABLE, "no manager is connected")
        try:
            await leader.ask(request, timeout_s=SUBMIT_TIMEOUT_S)
        except SwarmError as error:
            return error
        return None
