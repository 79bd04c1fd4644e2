"""The actor `store`: a manager's copy of the cluster's state, changed only by committed entries of the log.

A proposal becomes entries. Only when these come back committed does the store change and answer the author. Many
proposals may be in flight. Whether a group is refused is decided when it is applied, identically on every member. Long
work (a burst of entries, a large proposal, a snapshot) is cut into slices so that the event loop can run in between.
After each slice, watchers have been sent exactly what the view shows. No decision here depends on a clock, and the
store never decides what to propose.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Sequence

import trio
from attrs import frozen

from swarm.actors.meters import Meters
from swarm.actors.raft.messages import (
    AppliedEntry,
    ApplyEntries,
    AttachStore,
    InstallSnapshot,
    Propose,
    ReadIndex,
    SetCompaction,
    SnapshotTaken,
    TakeSnapshot,
)
from swarm.actors.store.messages import Committed, ProposeChanges, ReadBarrier, WatchStore
from swarm.actors.store.proposals import (
    ENTRY_BYTES_MAX,
    LIFE_BYTES,
    NUMBER_BYTES,
    Proposal,
    Proposals,
    Results,
    TooLarge,
)
from swarm.actors.store.snapshots import chunks_of, tables_of
from swarm.model.audit import AuditedRequest, format_record
from swarm.model.changes import AppendAudit, Group, Kind
from swarm.model.codec.changes import decode_groups
from swarm.model.codec.plain import PlainError
from swarm.model.events import Event
from swarm.model.ids import Version
from swarm.model.objects import StoreObject
from swarm.model.specs import RaftSettings
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.plan.audit.records import record_transaction
from swarm.plan.journal import Journal, stamp_volumes
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import Actor, on
from swarm.runtime.cell import Call
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Message
from swarm.runtime.ref import HERE, INFINITY, NO_CHAIN, Sink
from swarm.runtime.turn import Later, StreamTurn, Turn

log = logging.getLogger(__name__)

ENTRIES_IN_FLIGHT_MAX = 8192
"""Entries proposed here and not applied yet. Further proposals are refused with a request to try again."""
READS_WAITING_MAX = 4096
"""Reads waiting for the next index. At the limit, reads whose callers gave up are dropped; if that is not enough, new
ones are refused."""


@frozen
class _Failed(Message):
    """An entry will not be committed, or its outcome is unknown."""

    number: bytes
    error: SwarmError


@frozen
class _SendMore(Message):
    """Send the next entry of a large proposal."""


@frozen
class _ReadIndexKnown(Message):
    """The index that the reads in `asking` have to see applied."""

    asking: list[Later[StoreView]]
    index: int
    error: SwarmError | None


class EntryUnreadable(Exception):
    """This version cannot read a committed entry or the snapshot. Continuing would make this copy differ from the
    others."""


class StoreActor(Actor):
    """Answers `actors/store/messages.py`. The Raft member sends it what was committed."""

    mailbox_capacity = 8192
    shutdown_s = 2.0

    def __init__(
        self, raft: LocalRef, entropy: Entropy, meters: Meters | None = None, clock: Clock | None = None
    ) -> None:
        """`clock` only supplies the time of volume events; without it, proposals are stored as they are."""
        self._raft = raft
        self._meters = meters or Meters()
        self._entropy = entropy
        self._clock = clock
        self._begin()

    def _begin(self) -> None:
        """Start empty, as `AttachStore` promises."""
        self._store = Store()
        self.journal = Journal()
        self._applied = 0
        self._proposals = Proposals(self._entropy.bytes(LIFE_BYTES))
        self._unsent: deque[Proposal] = deque()
        """Large proposals with entries still to send. The first has sent at least one."""
        self._watchers: dict[Sink[Committed], frozenset[Kind]] = {}
        """The tables that each watcher wants. Also serves as an ordered set."""
        self._reads_asked: list[Later[StoreView]] = []
        """Reads that wait for the next request of an index."""
        self._reads_asking: list[Later[StoreView]] = []
        """Reads whose index is being requested."""
        self._reads_waiting: list[tuple[int, Later[StoreView]]] = []
        """Reads that wait until the store has applied their index."""
        self._compaction: RaftSettings | None = None

    def view(self) -> StoreView:
        """This manager's own state, which may be behind the leader's."""
        return self._store

    async def started(self) -> None:
        """Ask for the whole state: this store is empty, also after a restart."""
        self._begin()
        await self._raft.tell(AttachStore(self.ref))

    # --- proposing -------------------------------------------------------------------------------------------------
    @on(ProposeChanges)
    def propose(self, request: ProposeChanges, turn: Turn[Results]) -> Results:
        """Append to the log, in one entry or several. Answered once everything is applied here."""
        if not request.groups:
            return ()
        if len(self._proposals) + len(self._unsent) >= ENTRIES_IN_FLIGHT_MAX:
            raise SwarmError(ErrorCode.UNAVAILABLE, "too many changes are under way; try again in a moment")
        groups = request.groups if self._clock is None else stamp_volumes(request.groups, self._clock.now())
        proposal = Proposal(groups, request.term, turn.defer())
        if request.audit is not None:
            self._attach_records(proposal, request.audit)
        self._send_entry(proposal)
        if proposal.sent < len(proposal.groups):
            self._unsent.append(proposal)
            if len(self._unsent) == 1:
                self.note(_SendMore())
        return ()

    def _attach_records(self, proposal: Proposal, audited: AuditedRequest) -> None:
        """Append the request's audit record to each group, so that the change and its record commit together or not at all."""
        now = audited.record.at if self._clock is None else self._clock.now()
        records = [record_transaction(self._store, group, audited.record, now) for group in proposal.groups]
        if not self._store.audit.older_managers:
            proposal.groups = [(*group, AppendAudit(it)) for group, it in zip(proposal.groups, records, strict=True)]
        audited.is_proposed = True

        def note_results(results: Results) -> None:
            audited.is_proposed = False
            for record, refusal in zip(records, results, strict=True):
                if refusal is None:
                    audited.is_committed = True
                    log.info("audit: %s", format_record(record))

        proposal.on_applied = note_results

    @on(_SendMore)
    def send_more(self, _message: _SendMore, _turn: Turn[None]) -> None:
        """Send one entry per turn."""
        if not self._unsent:
            return  # sent before a restart
        proposal = self._unsent[0]
        if proposal.sent < len(proposal.groups) and not proposal.later.done:
            self._send_entry(proposal)
        if proposal.sent >= len(proposal.groups) or proposal.later.done:
            self._unsent.popleft()
        if self._unsent:
            self.note(_SendMore())

    def _send_entry(self, proposal: Proposal) -> None:
        try:
            number, data = self._proposals.next_entry(proposal)
        except TooLarge as error:
            text = (
                f"a change of {error.size_bytes} bytes is too large: one atomic change holds {ENTRY_BYTES_MAX} bytes at most. "
                "Split it, or take what is large (labels, environment, payloads) out of the spec"
            )
            proposal.failed(SwarmError(ErrorCode.INVALID, text))
            return
        began = trio.current_time()
        try:
            self._raft.deliver(
                Propose(data, proposal.term),
                caller=HERE,
                deadline=INFINITY,
                chain=NO_CHAIN,
                on_done=lambda call: self._delivered(number, call, began),
            )
        except SwarmError as error:  # the member is gone
            self._proposals.take(number)
            proposal.failed(error)

    def _delivered(self, number: bytes, call: Call[int], began: float) -> None:
        """Runs in the Raft member's turn and changes none of the state. Success shows when the entry comes back."""
        if call.error is not None:
            self.note(_Failed(number, call.error))
        else:
            self._meters.commit.observe(trio.current_time() - began)

    @on(_Failed)
    def failed(self, message: _Failed, _turn: Turn[None]) -> None:
        """Report the failure to the author. If the entry is committed after all, it is decoded and applied like any
        other."""
        found = self._proposals.take(message.number)
        if found is not None:
            proposal, _ = found
            proposal.failed(message.error)

    # --- applying --------------------------------------------------------------------------------------------------
    @on(ApplyEntries)
    def apply(self, message: ApplyEntries, _turn: Turn[None]) -> None:
        """Apply committed entries in order, then send watchers what changed.

        After a restart the mailbox may hold entries for the predecessor. They are ignored, since the member sends
        everything again.
        """
        if message.after > self._applied:
            return
        events: list[Event] = []
        for entry in message.entries:
            if entry.index > self._applied:
                self._apply(entry, events)
        self._applied = max(self._applied, message.through)
        self._publish(events)

    def _apply(self, entry: AppliedEntry, events: list[Event]) -> None:
        proposal, groups = self._proposals.take(entry.data[:NUMBER_BYTES]) or (None, self._decoded(entry))
        results, happened = self._store.apply(groups, Version(entry.index))
        self.journal.record(self._store, groups, happened, Version(entry.index))
        self._applied = entry.index
        events += happened
        if proposal is not None:
            proposal.applied(results)

    def _decoded(self, entry: AppliedEntry) -> Sequence[Group]:
        try:
            return decode_groups(entry.data[NUMBER_BYTES:])
        except PlainError as error:
            raise EntryUnreadable(
                f"entry {entry.index} of the log cannot be applied: {error}. If a manager of a newer version wrote it, "
                "upgrade this one"
            ) from error

    @on(InstallSnapshot)
    async def install(self, message: InstallSnapshot, _turn: Turn[None]) -> None:
        """Replace the whole state. Watchers have to start again, because no list of events leads from the old state to
        the new one."""
        try:
            tables = await tables_of(message.chunks)
        except PlainError as error:
            raise EntryUnreadable(f"the snapshot of index {message.index} cannot be read: {error}") from error
        self._store.replace(tables, Version(message.index))
        self.journal = Journal(Version(message.index))
        self._applied = message.index
        self._proposals.fail_all(_replaced)
        for sink in self._watchers:
            sink.fail(SwarmError(ErrorCode.OVERRUN, "the state was replaced by a snapshot; watch again"))
        self._watchers.clear()
        self._tell_compaction()
        self._answer_reads()

    # --- watching --------------------------------------------------------------------------------------------------
    @on(WatchStore)
    def watch(self, request: WatchStore, turn: StreamTurn[Committed]) -> None:
        """Stream the present state, then every batch."""
        sink = turn.sink
        sink.offer(Committed(self._store, (), Version(self._applied)))
        self._watchers[sink] = request.kinds
        sink.on_close(lambda: self._unwatched(sink))

    def _unwatched(self, sink: Sink[Committed]) -> None:
        self._watchers.pop(sink, None)

    def _publish(self, events: list[Event]) -> None:
        """Answer reads whose index was reached, send the events to watchers, and pass changed log settings to Raft."""
        self._answer_reads()
        if not events:
            return
        touched = {event.kind for event in events}
        if Kind.CLUSTER in touched:
            self._tell_compaction()
        committed = Committed(self._store, tuple(events), Version(self._applied))
        watchers = self._watchers.items()
        slow = [sink for sink, kinds in watchers if not kinds.isdisjoint(touched) and not sink.offer(committed)]
        for sink in slow:
            del self._watchers[sink]
            sink.fail(SwarmError(ErrorCode.OVERRUN, "this watcher is too slow for what is committed; watch again"))

    def _tell_compaction(self) -> None:
        cluster = self._store.cluster
        if cluster is not None and cluster.settings.raft != self._compaction:
            self._compaction = cluster.settings.raft
            message = SetCompaction(self._compaction.snapshot_interval, self._compaction.kept_entries)
            if not self._raft.offer(message):
                self.job(self._raft.tell, message)

    # --- reading ---------------------------------------------------------------------------------------------------
    @on(ReadBarrier)
    def read(self, _request: ReadBarrier, turn: Turn[StoreView]) -> StoreView:
        """Answer with a linearizable view. Reads that arrive while an index is being requested share the next
        request."""
        if len(self._reads_asked) >= READS_WAITING_MAX:
            self._reads_asked = [later for later in self._reads_asked if not later.done]
            if len(self._reads_asked) >= READS_WAITING_MAX:
                raise SwarmError(ErrorCode.UNAVAILABLE, "too many reads wait for the leader; try again in a moment")
        self._reads_asked.append(turn.defer())
        self._ask_read_index()
        return self._store

    def _ask_read_index(self) -> None:
        if not self._reads_asking and self._reads_asked:
            asking = self._reads_asking = self._reads_asked
            self._reads_asked = []
            self.ask_then(self._raft, ReadIndex(), lambda call: _ReadIndexKnown(asking, call.value or 0, call.error))

    @on(_ReadIndexKnown)
    def read_index_known(self, message: _ReadIndexKnown, _turn: Turn[None]) -> None:
        """Answer the reads for which enough is applied, and keep the others waiting."""
        if message.asking is not self._reads_asking:
            return  # requested before a restart; newer reads may have to see more
        self._reads_asking = []
        for later in message.asking:
            if message.error is not None:
                later.fail(message.error)
            else:
                self._reads_waiting.append((message.index, later))
        self._answer_reads()
        self._ask_read_index()

    def _answer_reads(self) -> None:
        if not self._reads_waiting:
            return
        waiting, self._reads_waiting = self._reads_waiting, []
        for index, later in waiting:
            if self._applied >= index:
                later.answer(self._store)
            elif not later.done:
                self._reads_waiting.append((index, later))

    # --- snapshots -------------------------------------------------------------------------------------------------
    @on(TakeSnapshot)
    def take_snapshot(self, _request: TakeSnapshot, turn: Turn[SnapshotTaken]) -> None:
        """Encode the present objects piece by piece. They are immutable, so the store can keep changing."""
        self.answer_in_job(turn, self._encode, self._store.dump(), self._applied, name="snapshot")

    async def _encode(self, objects: list[StoreObject], index: int) -> SnapshotTaken:
        return SnapshotTaken(index, await chunks_of(objects))


def _replaced() -> SwarmError:
    return SwarmError(
        ErrorCode.UNAVAILABLE,
        "a snapshot replaced the state before the change was applied here; check whether it took effect before repeating it",
    )
