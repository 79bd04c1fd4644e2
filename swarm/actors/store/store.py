"""Implements the `store` actor: a manager's replica of the cluster state, modified only by committed log entries.

A proposal is turned into log entries. The store changes, and replies to the proposer, only once those entries are
committed. Many proposals may be in flight. Whether a transaction is rejected is decided when it is applied, identically
on every member. Long-running work (a burst of entries, a large proposal, a snapshot) is split into slices so that the
event loop can run in between. After each slice, watchers have been sent exactly the changes that the view shows. No
decision here depends on a clock, and the store never decides what to propose.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Sequence

import trio

from swarm.actors.meters import Meters
from swarm.actors.raft.messages import (
    AppliedEntry,
    ApplyEntries,
    AttachStore,
    InstallSnapshot,
    Propose,
    ReadIndex,
    SetCompactionSettings,
    SnapshotTaken,
    TakeSnapshot,
)
from swarm.actors.store.messages import Committed, ProposeChanges, ReadBarrier, WatchStore
from swarm.actors.store.proposals import (
    ENTRY_BYTES_MAX,
    ENTRY_ID_BYTES,
    INCARNATION_ID_BYTES,
    PendingProposal,
    ProposalTracker,
    TransactionResults,
    TransactionTooLarge,
)
from swarm.actors.store.snapshots import decode_snapshot, encode_snapshot
from swarm.classes import frozen
from swarm.model.audit import AuditedRequest, format_record
from swarm.model.changes import AppendAudit, Kind, Transaction
from swarm.model.codec.changes import decode_transactions
from swarm.model.codec.plain import CodecError
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import Version
from swarm.model.objects import StoreObject
from swarm.model.specs import RaftSettings
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.plan.audit.records import record_transaction
from swarm.plan.journal import Journal, set_volume_timestamps
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import Actor, handles
from swarm.runtime.cell import Call
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Message
from swarm.runtime.ref import LOCAL_CALLER, NO_CHAIN, NO_DEADLINE, Sink
from swarm.runtime.turn import Later, StreamTurn, Turn

log = logging.getLogger(__name__)

ENTRIES_IN_FLIGHT_MAX = 8192
"""The maximum number of entries proposed here and not yet applied. Further proposals are rejected with a retryable error."""
PENDING_READS_MAX = 4096
"""The maximum number of reads waiting for the next read index. At the limit, canceled reads are dropped; if that is not
enough, new reads are rejected.
"""


@frozen
class _EntryFailed(Message):
    """A notification that an entry will not be committed, or that its outcome is unknown."""

    number: bytes
    error: SwarmError


@frozen
class _SendNextEntry(Message):
    """A message that triggers sending the next entry of a large proposal."""


@frozen
class _ReadIndexResult(Message):
    """The result of a read index request: the index that must be applied before the reads in `asking` complete."""

    asking: list[Later[StoreView]]
    index: int
    error: SwarmError | None


class EntryUnreadable(Exception):
    """Raised when this version cannot decode a committed entry or a snapshot. Continuing would make this replica
    diverge from the others.
    """


class StoreActor(Actor):
    """The actor that serves the requests in `actors/store/messages.py` and applies the entries that the Raft member
    commits.
    """

    mailbox_capacity = 8192
    shutdown_s = 2.0

    def __init__(
        self, raft: LocalRef, entropy: Entropy, meters: Meters | None = None, clock: Clock | None = None
    ) -> None:
        """Create an empty store. `clock` is used only to timestamp volume events; without it, proposals are stored
        unchanged.
        """
        self._raft = raft
        self._meters = meters or Meters()
        self._entropy = entropy
        self._clock = clock
        self._reset_state()

    def _reset_state(self) -> None:
        """Reset to an empty state, as `AttachStore` requires."""
        self._store = Store()
        self.journal = Journal()
        self._applied = 0
        self._proposals = ProposalTracker(self._entropy.bytes(INCARNATION_ID_BYTES))
        self._unsent: deque[PendingProposal] = deque()
        """The queue of large proposals that still have log entries to send. The first proposal in the queue has already
        sent at least one entry.
        """
        self._watchers: dict[Sink[Committed], frozenset[Kind]] = {}
        """The tables that each watcher is interested in. The dict also keeps the watchers in order."""
        self._reads_queued: list[Later[StoreView]] = []
        """The reads that are waiting for the next read index request."""
        self._reads_in_flight: list[Later[StoreView]] = []
        """The reads whose read index request is in flight."""
        self._reads_awaiting_apply: list[tuple[int, Later[StoreView]]] = []
        """The reads that are waiting for the store to apply their read index."""
        self._compaction: RaftSettings | None = None

    def view(self) -> StoreView:
        """Return this manager's local state, which may lag behind the leader's."""
        return self._store

    async def on_start(self) -> None:
        """Attach to the Raft member to receive the full state. The store always starts empty, even after a restart."""
        self._reset_state()
        await self._raft.tell(AttachStore(self.ref))

    # --- proposing -------------------------------------------------------------------------------------------------
    @handles(ProposeChanges)
    def propose(self, request: ProposeChanges, turn: Turn[TransactionResults]) -> TransactionResults:
        """Propose the transactions in one or more log entries. The reply is sent once all are applied on this manager."""
        if not request.groups:
            return ()
        if len(self._proposals) + len(self._unsent) >= ENTRIES_IN_FLIGHT_MAX:
            raise SwarmError(ErrorCode.UNAVAILABLE, "too many changes are pending; try again in a moment")
        groups = request.groups if self._clock is None else set_volume_timestamps(request.groups, self._clock.now())
        proposal = PendingProposal(groups, request.term, turn.defer())
        if request.audit is not None:
            self._attach_audit_records(proposal, request.audit)
        self._send_entry(proposal)
        if proposal.sent < len(proposal.groups):
            self._unsent.append(proposal)
            if len(self._unsent) == 1:
                self.post_self(_SendNextEntry())
        return ()

    def _attach_audit_records(self, proposal: PendingProposal, audited: AuditedRequest) -> None:
        """Append the request's audit record to each transaction, so that a change and its record commit atomically."""
        now = audited.record.at if self._clock is None else self._clock.now()
        records = [record_transaction(self._store, group, audited.record, now) for group in proposal.groups]
        if self._store.versions.supports(Feature.ACCESS_CONTROL):
            proposal.groups = [
                (*group, AppendAudit(record)) for group, record in zip(proposal.groups, records, strict=True)
            ]
        audited.is_proposed = True

        def log_committed_records(results: TransactionResults) -> None:
            audited.is_proposed = False
            for record, refusal in zip(records, results, strict=True):
                if refusal is None:
                    audited.is_committed = True
                    log.info("audit: %s", format_record(record))

        proposal.on_applied = log_committed_records

    @handles(_SendNextEntry)
    def send_next_entry(self, _message: _SendNextEntry, _turn: Turn[None]) -> None:
        """Send the next entry of the oldest large proposal. Only one entry is sent per turn."""
        if not self._unsent:
            return  # This message was queued before a restart.
        proposal = self._unsent[0]
        if proposal.sent < len(proposal.groups) and not proposal.later.done:
            self._send_entry(proposal)
        if proposal.sent >= len(proposal.groups) or proposal.later.done:
            self._unsent.popleft()
        if self._unsent:
            self.post_self(_SendNextEntry())

    def _send_entry(self, proposal: PendingProposal) -> None:
        try:
            number, data = self._proposals.encode_next_entry(proposal)
        except TransactionTooLarge as error:
            text = (
                f"a change of {error.size_bytes} bytes is too large: an atomic change is limited to {ENTRY_BYTES_MAX} bytes. "
                "Split it, or move large items (labels, environment, payloads) out of the spec"
            )
            proposal.fail(SwarmError(ErrorCode.INVALID, text))
            return
        started_at = trio.current_time()
        try:
            self._raft.deliver(
                Propose(data, proposal.term),
                caller=LOCAL_CALLER,
                deadline=NO_DEADLINE,
                chain=NO_CHAIN,
                on_done=lambda call: self._on_propose_done(number, call, started_at),
            )
        except SwarmError as error:  # The Raft member has exited.
            self._proposals.pop_entry(number)
            proposal.fail(error)

    def _on_propose_done(self, entry_id: bytes, call: Call[int], started_at: float) -> None:
        """Handle the Raft member's reply to a proposal. This runs in the member's turn, so it must not modify the
        store's state. Success is handled when the committed entry arrives.
        """
        if call.error is not None:
            self.post_self(_EntryFailed(entry_id, call.error))
        else:
            self._meters.commit.observe(trio.current_time() - started_at)

    @handles(_EntryFailed)
    def handle_entry_failed(self, message: _EntryFailed, _turn: Turn[None]) -> None:
        """Report a log entry's failure to the proposer. If the entry is later committed anyway, it is decoded and
        applied normally.
        """
        entry = self._proposals.pop_entry(message.number)
        if entry is not None:
            proposal, _ = entry
            proposal.fail(message.error)

    # --- applying --------------------------------------------------------------------------------------------------
    @handles(ApplyEntries)
    def apply(self, message: ApplyEntries, _turn: Turn[None]) -> None:
        """Apply committed entries in order, then notify the watchers.

        After a restart, the mailbox may hold entries meant for the previous incarnation. They are ignored, because the
        member resends everything.
        """
        if message.after > self._applied:
            return
        events: list[Event] = []
        for entry in message.entries:
            if entry.index > self._applied:
                self._apply_entry(entry, events)
        self._applied = max(self._applied, message.through)
        self._publish_events(events)

    def _apply_entry(self, entry: AppliedEntry, events: list[Event]) -> None:
        # An entry that this incarnation proposed does not need to be decoded.
        proposal, groups = self._proposals.pop_entry(entry.data[:ENTRY_ID_BYTES]) or (None, self._decode_entry(entry))
        results, happened = self._store.apply(groups, Version(entry.index))
        self.journal.record(self._store, groups, happened, Version(entry.index))
        self._applied = entry.index
        events += happened
        if proposal is not None:
            proposal.record_results(results)

    def _decode_entry(self, entry: AppliedEntry) -> Sequence[Transaction]:
        try:
            return decode_transactions(entry.data[ENTRY_ID_BYTES:])
        except CodecError as error:
            raise EntryUnreadable(
                f"entry {entry.index} of the log cannot be applied: {error}. If a manager of a newer version wrote it, "
                "upgrade this manager"
            ) from error

    @handles(InstallSnapshot)
    async def install(self, message: InstallSnapshot, _turn: Turn[None]) -> None:
        """Replace the entire state with a snapshot. Watchers must resubscribe, because there are no events that lead
        from the old state to the new one.
        """
        try:
            tables = await decode_snapshot(message.chunks)
        except CodecError as error:
            raise EntryUnreadable(f"the snapshot at index {message.index} cannot be read: {error}") from error
        self._store.replace(tables, Version(message.index))
        self.journal = Journal(Version(message.index))
        self._applied = message.index
        self._proposals.fail_all(_make_state_replaced_error)
        for sink in self._watchers:
            sink.fail(SwarmError(ErrorCode.OVERRUN, "the store was replaced by a Raft snapshot; restart the watch"))
        self._watchers.clear()
        self._send_compaction_settings()
        self._complete_reads()

    # --- watching --------------------------------------------------------------------------------------------------
    @handles(WatchStore)
    def watch(self, request: WatchStore, turn: StreamTurn[Committed]) -> None:
        """Stream the current state, followed by every applied batch."""
        sink = turn.sink
        sink.offer(Committed(self._store, (), Version(self._applied)))
        self._watchers[sink] = request.kinds
        sink.on_close(lambda: self._remove_watcher(sink))

    def _remove_watcher(self, sink: Sink[Committed]) -> None:
        self._watchers.pop(sink, None)

    def _publish_events(self, events: list[Event]) -> None:
        """Complete the reads whose index has been applied, send the events to watchers, and pass changed compaction
        settings to Raft.
        """
        self._complete_reads()
        if not events:
            return
        touched = {event.kind for event in events}
        if Kind.CLUSTER in touched:
            self._send_compaction_settings()
        committed = Committed(self._store, tuple(events), Version(self._applied))
        watchers = self._watchers.items()
        slow = [sink for sink, kinds in watchers if not kinds.isdisjoint(touched) and not sink.offer(committed)]
        for sink in slow:
            del self._watchers[sink]
            sink.fail(
                SwarmError(
                    ErrorCode.OVERRUN, "this watcher is too slow to keep up with committed changes; restart the watch"
                )
            )

    def _send_compaction_settings(self) -> None:
        cluster = self._store.cluster
        if cluster is not None and cluster.settings.raft != self._compaction:
            self._compaction = cluster.settings.raft
            message = SetCompactionSettings(self._compaction.snapshot_interval, self._compaction.kept_entries)
            if not self._raft.offer(message):
                self.job(self._raft.tell, message)

    # --- reading ---------------------------------------------------------------------------------------------------
    @handles(ReadBarrier)
    def read(self, _request: ReadBarrier, turn: Turn[StoreView]) -> StoreView:
        """Reply with a linearizable view. Reads that arrive while a read index request is in flight share the next request."""
        if len(self._reads_queued) >= PENDING_READS_MAX:
            self._reads_queued = [later for later in self._reads_queued if not later.done]
            if len(self._reads_queued) >= PENDING_READS_MAX:
                raise SwarmError(
                    ErrorCode.UNAVAILABLE, "too many reads are waiting for the leader; try again in a moment"
                )
        self._reads_queued.append(turn.defer())
        self._request_read_index()
        return self._store

    def _request_read_index(self) -> None:
        # A read must not join a request that is already in flight, whose index may predate the read.
        if not self._reads_in_flight and self._reads_queued:
            asking = self._reads_in_flight = self._reads_queued
            self._reads_queued = []
            self.ask_then(self._raft, ReadIndex(), lambda call: _ReadIndexResult(asking, call.value or 0, call.error))

    @handles(_ReadIndexResult)
    def handle_read_index(self, message: _ReadIndexResult, _turn: Turn[None]) -> None:
        """Complete the reads whose read index has already been applied. The remaining reads wait until the store
        applies that index.
        """
        if message.asking is not self._reads_in_flight:
            return  # This was requested before a restart, and newer reads may need a later index.
        self._reads_in_flight = []
        for later in message.asking:
            if message.error is not None:
                later.fail(message.error)
            else:
                self._reads_awaiting_apply.append((message.index, later))
        self._complete_reads()
        self._request_read_index()

    def _complete_reads(self) -> None:
        if not self._reads_awaiting_apply:
            return
        waiting, self._reads_awaiting_apply = self._reads_awaiting_apply, []
        for index, later in waiting:
            if self._applied >= index:
                later.answer(self._store)
            elif not later.done:
                self._reads_awaiting_apply.append((index, later))

    # --- snapshots -------------------------------------------------------------------------------------------------
    @handles(TakeSnapshot)
    def take_snapshot(self, _request: TakeSnapshot, turn: Turn[SnapshotTaken]) -> None:
        """Encode the current objects in a job, one segment at a time. The objects are immutable, so the store can keep
        changing meanwhile.
        """
        self.answer_in_job(turn, self._encode_snapshot_reply, self._store.dump(), self._applied, name="snapshot")

    async def _encode_snapshot_reply(self, objects: list[StoreObject], index: int) -> SnapshotTaken:
        return SnapshotTaken(index, await encode_snapshot(objects))


def _make_state_replaced_error() -> SwarmError:
    return SwarmError(
        ErrorCode.UNAVAILABLE,
        "a Raft snapshot replaced this manager's state before the change was applied; check whether the change "
        "took effect before retrying",
    )
