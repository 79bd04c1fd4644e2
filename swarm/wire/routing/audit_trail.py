"""Makes the audit records of a node. Every request passes here before it reaches an actor, whichever way it came.

A record reaches the store in one of three ways:

    a change        in its own transaction: `AuditedRequest` travels with the caller, and the store appends the record
    exec, a copy    submitted to the leader before the request runs, which waits for the commit
    a refusal       submitted in the background, coalesced and rate-limited

Submissions go out one batch at a time, and those that nobody waits for at most once per `PACE_S`. So a flood of refusals
costs one Raft entry per second and node. Without a leader, a request runs all the same, since that is when exec is needed
most; its record waits in memory, and is in the daemon's log. No task or timer exists while nothing waits.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias, TypeVar

import trio
from attrs import evolve

from swarm.backoff import growing_pause_s
from swarm.ca.identity import PeerRole
from swarm.model.audit import AuditedRequest, AuditRecord, AuditResult, Retention, format_record, sanitize_record
from swarm.model.ids import Instant, NodeId
from swarm.model.users import MARK
from swarm.plan.audit.backlog import BATCH_MAX, Backlog, Key, TokenBuckets
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Ref
from swarm.wire.local import LOCAL_SOCKET_OF
from swarm.wire.messages.audit import SubmitRecords
from swarm.wire.routing.audit_rules import AUDITED, INTERNAL, Operation, Timing, describe_request

log = logging.getLogger(__name__)

PACE_S: Final = 1.0
WAIT_S: Final = 2.0
"""The maximum time that a request waits for its record to commit."""
SUBMIT_TIMEOUT_S: Final = 10.0
RETRY_S_MAX: Final = 8.0
URGENT_BURST: Final = 200
URGENT_RATE_PER_S: Final = 10.0
"""Beyond this rate, a user's requests wait for the next paced batch instead of causing a Raft entry each."""
_OUTCOME_UNKNOWN: Final = frozenset({ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE, ErrorCode.ACTOR_DIED})

R = TypeVar("R")
FindLeader: TypeAlias = Callable[[], Ref | None]
"""Returns a reference to the leader's `audit` actor, or None while this node is not connected."""


def author_of(caller: Caller, me: NodeId) -> NodeId:
    """Return who asked: `@anna` for a user, else the node on which the command was run, after the login if one is known.

    `me` is the node for a request over this node's own socket.
    """
    if caller.role == PeerRole.PERSON.value:
        return NodeId(f"{MARK}{caller.node_id}")
    node = NodeId(caller.node_id) or me
    _, _, login = caller.address.partition(LOCAL_SOCKET_OF)
    return NodeId(f"{login}{MARK}{node}") if login else node


class AuditTrail:
    """The audit records of one node on their way to the leader. It records nothing before `connect`."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.explain_full_log: Callable[[AuditRecord], str] | None = None
        """Set on managers, where users connect: returns why the log has no space for a record, or an empty string."""
        self._nursery = nursery
        self._node_id = NodeId("")
        self._now: Callable[[], Instant] = lambda: Instant(0.0)
        self._find_leader: FindLeader | None = None
        self._backlogs = {retention: Backlog() for retention in Retention}
        self._waiters: dict[Key, trio.Event] = {}
        """An event for each awaited record, by backlog key. It is set after the commit, or after a failed attempt."""
        self._urgent_buckets = TokenBuckets(URGENT_BURST, URGENT_RATE_PER_S)
        self._urgent = trio.Event()
        """Set to send the next batch without waiting for the pace."""
        self._drained: trio.Event | None = None
        """Set when all records are committed. None while there are none."""
        self._is_sending = False
        self._is_failing = False

    def connect(self, node_id: NodeId, now: Callable[[], Instant], find_leader: FindLeader) -> None:
        """Begin to record, as this node of a cluster."""
        self._node_id, self._now, self._find_leader = node_id, now, find_leader

    def disconnect(self) -> None:
        """Stop recording. Docker's API outlives the node, and may still report a request after the nursery has closed."""
        self._find_leader = None

    # --- requests --------------------------------------------------------------------------------------------------
    def begin(self, caller: Caller, tag: str, message: object) -> tuple[Caller, Operation | None]:
        """Prepare an authorized request. Return the caller to deliver it with, and what to record before that, if anything.

        Raises DENIED if the log has no space for the caller's change.
        """
        if tag not in AUDITED or self._find_leader is None:
            return caller, None
        operation = describe_request(tag, message)
        if operation.timing is Timing.TRANSACTION:
            record = self._build(caller, operation, AuditResult.OK)
            self._require_space(record)
            return evolve(caller, audit=AuditedRequest(record)), None
        return caller, operation if operation.timing is Timing.BEFORE else None

    def end(self, caller: Caller, tag: str, message: object, error: SwarmError | None) -> None:
        """Record the outcome of a request, unless its transaction has the record or it needs none."""
        audited = caller.audit
        if audited is not None and audited.is_committed:
            return
        if error is None:
            if audited is not None:
                self._offer(evolve(audited.record, result=AuditResult.UNCHANGED, retention=Retention.REJECTIONS))
            return
        if tag in INTERNAL or error.code is ErrorCode.NOT_LEADER:  # the latter is repeated at the leader
            return
        if audited is not None and audited.is_proposed and error.code in _OUTCOME_UNKNOWN:
            return  # "failed" could be false: if the transaction commits after all, so does its record
        operation = describe_request(tag, message)
        if error.code is ErrorCode.DENIED or operation.timing is not Timing.NEVER:
            self.record_refusal(caller, operation, error)

    async def run(self, caller: Caller, tag: str, message: object, ask: Callable[[Caller], Awaitable[R]]) -> R:
        """Audit an authorized request that code on this node asks a local actor. `ask` delivers it."""
        try:
            caller, first = self.begin(caller, tag, message)
            if first is not None:
                await self.record_first(caller, first)
            answer = await ask(caller)
        except SwarmError as error:
            self.end(caller, tag, message, error)
            raise
        self.end(caller, tag, message, None)
        return answer

    # --- records outside of transactions ---------------------------------------------------------------------------
    def record_refusal(self, caller: Caller, operation: Operation, error: SwarmError) -> None:
        """Record that a request was denied, or has failed."""
        if error.code is ErrorCode.DENIED:
            result, reason = AuditResult.DENIED, error.text
        else:  # the text of a validation error may quote any part of the request
            result, reason = AuditResult.FAILED, error.code.value
        detail = "; ".join(filter(None, [reason, operation.detail]))
        self._offer(self._build(caller, evolve(operation, detail=detail, retention=Retention.REJECTIONS), result))

    def record_later(self, caller: Caller, operation: Operation) -> None:
        """Record an authorized request in the background. Use this for requests that clients poll."""
        self._offer(self._build(caller, operation, AuditResult.ALLOWED))

    async def record_first(self, caller: Caller, operation: Operation) -> None:
        """Record an authorized request, and wait until the record is committed or the leader proves unreachable.

        Raises UNAVAILABLE if too many of the caller's records are waiting, and DENIED if the log has no space for
        them: the request must not run without a record.
        """
        if self._find_leader is None:
            return
        record = sanitize_record(self._build(caller, operation, AuditResult.ALLOWED))
        self._require_space(record)
        key = self._backlogs[record.retention].add(record)
        is_user = caller.role == PeerRole.PERSON.value
        if key is None and is_user:
            raise SwarmError(
                ErrorCode.UNAVAILABLE, "too many of your requests are waiting for the audit log; try again"
            )
        if key is None:  # the operator of a machine is never locked out of it
            log.info("audit: %s", format_record(record))
            self._offer(record)
            return
        committed = self._waiters.setdefault(key, trio.Event())
        if not is_user or self._urgent_buckets.take(record.principal, trio.current_time()):
            self._urgent.set()
        self._start_sending()
        with trio.move_on_after(WAIT_S) as waiting:
            await committed.wait()
        if waiting.cancelled_caught or self._is_failing:
            log.info("audit, not committed yet: %s", format_record(record))

    async def flush(self) -> None:
        """Send the waiting records now, and wait a moment for their commit."""
        if self._drained is not None:
            self._urgent.set()
            with trio.move_on_after(WAIT_S):
                await self._drained.wait()

    def _require_space(self, record: AuditRecord) -> None:
        if self.explain_full_log is not None and (reason := self.explain_full_log(record)):
            raise SwarmError(ErrorCode.DENIED, reason)

    def _build(self, caller: Caller, operation: Operation, result: AuditResult) -> AuditRecord:
        author = "" if caller.role == PeerRole.ANONYMOUS.value else author_of(caller, self._node_id)
        source = caller.address or "the daemon"
        if LOCAL_SOCKET_OF in source:  # the author has the login
            source = source.partition(LOCAL_SOCKET_OF)[0] + LOCAL_SOCKET_OF.removesuffix(" of ")
        objects = operation.objects
        if operation.action in ("node.stop", "node.leave"):
            objects = (f"node/{self._node_id}",)
        detail, retention = operation.detail, operation.retention
        return AuditRecord(self._now(), author, source, operation.action, objects, result, detail, retention)

    def _offer(self, record: AuditRecord) -> None:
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
        """Send batches until a whole `PACE_S` has passed without a new record."""
        try:
            while batch := self._take_batch():
                self._urgent = trio.Event()
                waiters = [self._waiters.pop(key) for key in batch if key in self._waiters]
                await self._submit(tuple(batch.values()), waiters)
                if self._drained is not None and not any(self._backlogs.values()):
                    self._drained.set()
                    self._drained = None
                if self._waiters and len(batch) == BATCH_MAX:
                    continue  # one user's burst must not make the requests behind it wait for the pace
                with trio.move_on_after(PACE_S):
                    await self._urgent.wait()
        finally:
            self._is_sending = False

    def _take_batch(self) -> dict[Key, AuditRecord]:
        """Take the oldest records. Rejections come last, so that a flood of them delays no exec."""
        batch: dict[Key, AuditRecord] = {}
        for backlog in self._backlogs.values():
            batch |= backlog.take(BATCH_MAX - len(batch))
        return batch

    async def _submit(self, records: tuple[AuditRecord, ...], waiters: list[trio.Event]) -> None:
        """Submit a batch until the leader has committed or refused it. Waiters are released after the first attempt."""
        failures = 0
        while True:
            error = await self._ask_leader(SubmitRecords(records, is_retry=failures > 0))
            self._is_failing = error is not None
            for waiter in waiters:
                waiter.set()
            if error is None:
                return
            if error.code in (ErrorCode.INVALID, ErrorCode.DENIED):  # an older leader, or this node was removed
                for record in records:
                    log.info("audit, not stored: %s", format_record(record))
                return
            waiters, self._waiters = [*self._waiters.values()], {}
            for waiter in waiters:
                waiter.set()
            failures += 1
            self._urgent = trio.Event()
            with trio.move_on_after(growing_pause_s(PACE_S, RETRY_S_MAX, failures)):
                await self._urgent.wait()

    async def _ask_leader(self, request: SubmitRecords) -> SwarmError | None:
        leader = None if self._find_leader is None else self._find_leader()
        if leader is None:
            return SwarmError(ErrorCode.UNAVAILABLE, "no manager is connected")
        try:
            await leader.ask(request, timeout_s=SUBMIT_TIMEOUT_S)
        except SwarmError as error:
            return error
        return None
