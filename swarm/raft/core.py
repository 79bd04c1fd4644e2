"""Implements one Raft member as a state machine without I/O.

Driving the core
----------------
Call `tick` at a fixed interval, `step` for every incoming message, and `propose` and related methods for client
requests. Then process the output until none is left:

    while (ready := raft.ready()) is not None:
        send(ready.messages)                      # immediately
        write(ready)                              # snapshot, then hard state and entries in one durable write
        raft.mark_persisted(ready)                # once that write and all earlier ones are on disk
        send(ready.messages_after)                # not before this point
        apply(ready.snapshot, ready.committed)    # in order; then call raft.mark_applied(index)

`ready` returns each piece of output once and does not wait for the disk. You may call it again, and step more messages,
while earlier writes are in flight. Three rules make this safe.

1. Writes reach the disk in `Ready.number` order, and several may be merged (group commit). Call `mark_persisted`, in
   that order, for every Ready whose `waits_for_disk` is true, even if it has nothing to write. Any other Ready is
   complete immediately, which keeps the backlog bounded even if the disk stalls for days.
2. Send a Ready's `messages_after` only after `mark_persisted`. They carry votes and acknowledgments, which promise
   that this member will not forget. `messages` promise nothing. They include the leader's appends, so that followers
   write in parallel with the leader (thesis 10.2.1).
3. `entries` replace the stored log from their first index onward. A suffix may be replaced while its write is still
   in flight. The core tracks this, and counts as its own only entries that are durable and still in the log. A leader
   can commit an entry before its own write completes if a majority of the cluster already has it.

`committed` contains only entries that are durable on this member, so they can be applied immediately. `snapshot` must
be saved before it is applied. It replaces both the log and the application state.

After a restart, pass the on-disk state to the constructor. A member that is about to join starts empty and waits for
the leader to contact it. A restarting member should pass `use_startup_guard`, because its disk may have been rolled back
undetectably. If its disk may have lost votes or acknowledgments, pass `is_recovering`: the member then stays silent
until `finish_recovery` is called (see `recovery.py`). A core that has raised `InvariantBroken` must not be used again.

This package uses no trio, clocks, files or loggers. `random(low, high)` is its only source of randomness.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from swarm.raft.config import Config
from swarm.raft.errors import EntryTooLarge, InvariantBroken, NotLeader, Overloaded, StaleTerm, TransferInProgress
from swarm.raft.log import Log
from swarm.raft.messages import (
    NO_MEMBER,
    Append,
    AppendReply,
    Commit,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    Index,
    MembershipChange,
    PreVote,
    PreVoteReply,
    RaftId,
    RaftMessage,
    Removed,
    SnapshotChunk,
    SnapshotMeta,
    Term,
    TimeoutNow,
    Vote,
    VoteReply,
)
from swarm.raft.ready import ChunkRequest, RaftRole, Ready, SoftState
from swarm.raft.recovery import RecoveryConditions
from swarm.raft.rules import election, membership, read_index, replication, snapshot, transfer
from swarm.raft.state import RaftState, RandomIntFunction
from swarm.raft.table import HANDLERS_BY_ROLE, LEADER_HANDLERS
from swarm.raft.view import RaftView

_LEADER_MESSAGE_TYPES = (Append, Heartbeat, Commit, SnapshotChunk, TimeoutNow)
"""The message types that only the leader of a term sends."""


class Raft(RaftView):
    """One Raft member, initialized from its on-disk state: `hard_state`, `snapshot_meta` and `entries`."""

    def __init__(
        self,
        raft_id: RaftId,
        *,
        random: RandomIntFunction,
        config: Config | None = None,
        hard_state: HardState | None = None,
        snapshot_meta: SnapshotMeta | None = None,
        entries: Sequence[Entry] = (),
        is_recovering: bool = False,
        use_startup_guard: bool = False,
    ) -> None:
        hard_state = hard_state or HardState()
        log = Log(snapshot_meta or SnapshotMeta(), entries, hard_state.commit)
        if raft_id == NO_MEMBER:
            raise ValueError("0 is not a valid Raft ID")
        self._state = RaftState(raft_id, config or Config(), random, hard_state, log)
        self._state.is_recovering = is_recovering
        self._state.startup_guard_until = (
            self._state.config.election_ticks * election.STARTUP_GUARD_TIMEOUTS if use_startup_guard else 0
        )
        self._ready_number = 0
        self._unpersisted: deque[Ready] = deque()
        self._reported_term_and_vote = (hard_state.term, hard_state.vote)
        self._soft_state = SoftState(hard_state.term, NO_MEMBER, RaftRole.FOLLOWER)
        self._removal_reported = False
        self._pending_ack: AppendReply | None = None
        """The latest acknowledgment that cannot be sent until a disk write completes. If the leader retransmits the
        entries in the meantime, no duplicate acknowledgment is queued.
        """
        if raft_id in log.membership_at(log.commit).removed:
            membership.mark_self_removed(self._state)
        # A single-member cluster does not need to wait for the election timeout.
        if self._state.can_campaign and not self._state.other_voters:
            election.start_pre_vote(self._state)

    # --- inputs ----------------------------------------------------------------------------------------------------
    def tick(self) -> None:
        """Advance the logical clock by one tick."""
        state = self._state
        state.ticks += 1
        if state.removed or state.is_recovering:
            return
        if state.role is not RaftRole.LEADER:
            election.tick_election_timer(state)
            return
        replication.tick_leader_timers(state)
        snapshot.tick_snapshot_transfers(state)
        transfer.tick_transfer_timeout(state)

    def step(self, message: RaftMessage) -> None:
        """Handle one message. Messages may be delayed, duplicated or reordered; stale ones are dropped."""
        state = self._state
        if message.to != state.id or state.removed or state.is_recovering:
            return
        if isinstance(message, Removed):
            membership.on_removed(state, message)
            return
        # Check this before comparing terms, so that a removed member cannot depose the leader with a higher term.
        if message.sender in state.log.membership_at(state.log.commit).removed:
            state.send(Removed(message.sender, state.id, state.term))
            return
        if message.term != state.term and not self._reconcile_term(message):
            return
        if state.role is RaftRole.LEADER and type(message) in LEADER_HANDLERS and message.sender not in state.progress:
            return
        HANDLERS_BY_ROLE[state.role][type(message)](state, message)

    def _reconcile_term(self, message: RaftMessage) -> bool:
        """Apply the term rules (paper 5.1) to a message from a different term. Return True if the message should then
        be handled in the current term.
        """
        state = self._state
        if message.term < state.term:
            self._reply_to_stale_message(message)
            return False
        # Pre-votes carry the term that the candidate would use, so they must not advance ours (thesis 9.6).
        if isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted):
            return True
        # Ignore a disruptive candidate while the current leader is alive (thesis 4.2.3).
        if isinstance(message, Vote) and not message.transfer and election.has_live_leader(state):
            return False
        state.become_follower(message.term, message.sender if isinstance(message, _LEADER_MESSAGE_TYPES) else NO_MEMBER)
        return True

    def _reply_to_stale_message(self, message: RaftMessage) -> None:
        """Send the current term to a leader or candidate from an older term, so that it steps down."""
        state = self._state
        if isinstance(message, PreVote):
            state.send(PreVoteReply(message.sender, state.id, state.term, False))
        elif isinstance(message, Vote):
            state.send(VoteReply(message.sender, state.id, state.term, False))
        elif isinstance(message, _LEADER_MESSAGE_TYPES):
            state.send(AppendReply(message.sender, state.id, state.term, 0, True))

    def finish_recovery(self, conditions: RecoveryConditions) -> None:
        """Let a recovering member participate again. It will vote only for candidates whose log is at least as up to
        date as `conditions` requires.

        It does not vote in the highest term known to any member, because it may already have cast a vote in that term
        and lost the record.
        """
        state = self._state
        state.is_recovering, state.forgotten = False, 0
        state.required_last_entry = (conditions.last_term, conditions.last_index)
        if state.other_voters:
            state.become_follower(max(conditions.term, state.term), NO_MEMBER)
            # Record a vote for itself, so that it cannot vote for another member in this term.
            state.vote = state.vote or state.id
        elif state.can_campaign:
            election.start_pre_vote(state)

    def hint_leader_lost(self, leader: RaftId) -> None:
        """Report that the link to `leader` was lost. If that member is the current leader, campaign without waiting for
        the election timeout.
        """
        if not self._state.removed:
            election.hint_leader_lost(self._state, leader)

    def report_unreachable(self, member: RaftId) -> None:
        """Report that messages to `member` were probably lost. The leader then probes that member's log again before it
        sends more entries.
        """
        progress = self._state.progress.get(member)
        if progress is not None and progress.state.value == "replicate":
            progress.become_probe()

    def report_snapshot(self, member: RaftId, ok: bool) -> None:
        """Report whether loading or sending snapshot chunks for `member` succeeded. After a failure, the transfer
        restarts with the latest snapshot.
        """
        snapshot.handle_transfer_report(self._state, member, ok)

    def supply_chunk(self, request: ChunkRequest, total: int, data: bytes) -> None:
        """Supply a chunk requested in `Ready.chunks_wanted`. `total` is the number of chunks in the snapshot."""
        snapshot.send_chunk(self._state, request, total, data)

    # --- client requests -------------------------------------------------------------------------------------------
    def propose(self, data: bytes, *, term: Term | None = None) -> Index:
        """Append `data` to the log and return its index. The entry is committed once it appears in `Ready.committed`.

        `term` acts as a fencing token: the proposal is rejected if it differs from the current term. Raises
        `NotLeader`, `StaleTerm`, `TransferInProgress`, `EntryTooLarge` or `Overloaded`.
        """
        state = self._state
        self._check_can_propose(term)
        size, config = len(data), state.config
        if size > config.entry_bytes_max:
            raise EntryTooLarge(size, config.entry_bytes_max)
        self._check_uncommitted_limits(size)
        state.append(EntryKind.NORMAL, (data,))
        return state.log.last_index

    def _check_can_propose(self, term: Term | None) -> None:
        state = self._state
        if term is not None and term != state.term:
            raise StaleTerm(term, state.term)
        if state.role is not RaftRole.LEADER:
            raise NotLeader(state.leader)
        if state.transfer_target:
            raise TransferInProgress(state.transfer_target)

    def _check_uncommitted_limits(self, size: int) -> None:
        state, config = self._state, self._state.config
        uncommitted = state.log.last_index - state.log.commit
        if uncommitted >= config.uncommitted_entries_max:
            raise Overloaded(
                f"{uncommitted} proposals are not committed yet; the limit is {config.uncommitted_entries_max}"
            )
        if state.uncommitted_bytes and state.uncommitted_bytes + size > config.uncommitted_bytes_max:
            raise Overloaded(
                f"{state.uncommitted_bytes} bytes of proposals are not committed yet; the limit is "
                f"{config.uncommitted_bytes_max} bytes"
            )

    def read_index(self, context: int) -> None:
        """Request the index up to which the log must be applied for a linearizable read. The result arrives in
        `Ready.reads` or `Ready.reads_failed`, or never if a message is lost.

        `context` identifies the read to the caller. Raises `NotLeader` if no leader is known, or `Overloaded`.
        """
        read_index.request_read(self._state, context)

    def transfer_leadership(self, target: RaftId | None = None) -> RaftId:
        """Transfer leadership to `target`, or by default to the live voter with the longest log. Return the target.

        Proposals are rejected until another member becomes leader or an election timeout elapses. Raises `NotLeader` or
        `NoTransferTarget`.
        """
        return transfer.start_leadership_transfer(self._state, target)

    def change_membership(self, change: MembershipChange) -> Index:
        """Append one membership change and return its index. Raises `NotLeader`, `TransferInProgress`, `ChangePending`
        or `ChangeRefused`.
        """
        return membership.propose_change(self._state, change)

    def campaign(self) -> None:
        """Start an election now, unless this member is already the leader."""
        if self._state.role is not RaftRole.LEADER:
            election.start_pre_vote(self._state)

    # --- outputs ---------------------------------------------------------------------------------------------------
    def ready(self) -> Ready | None:
        """Return all output produced since the last call, or None if there is none. The module docstring explains how
        to process it.
        """
        state = self._state
        if state.role is RaftRole.LEADER:
            if state.reads_queued:
                read_index.start_read_round(state)
            replication.send_pending_appends(state)
        if state.ack is not None:
            self._queue_ack(state.ack)
        committed = self._get_entries_to_apply()
        led = self._soft_state
        led_changed = led.role is not state.role or led.leader != state.leader or led.term != state.term
        hard_changed = self._reported_term_and_vote != (state.term, state.vote)
        removed = state.removed and not self._removal_reported
        has_output = (
            committed or state.outbox or state.outbox_after or state.log.has_entries_to_write or state.reads or removed
            or hard_changed or state.installed or state.reads_failed or state.chunks_wanted or led_changed
        )  # fmt: skip
        return self._build_ready(committed, led_changed, hard_changed, removed) if has_output else None

    def _build_ready(
        self, committed: tuple[Entry, ...], soft_state_changed: bool, hard_state_changed: bool, removed: bool
    ) -> Ready:
        state = self._state
        waits = bool(hard_state_changed or state.installed or state.outbox_after or state.log.has_entries_to_write)
        entries = state.log.start_write() if waits else ()
        if soft_state_changed:
            self._soft_state = SoftState(state.term, state.leader, state.role)
        hard_state = None
        # A change to the commit index alone never causes a write. It is saved along with other writes.
        if hard_state_changed or entries or state.installed:
            hard_state = HardState(state.term, state.vote, state.log.commit)
            self._reported_term_and_vote = (state.term, state.vote)
        self._ready_number += 1
        ready = Ready(
            number=self._ready_number,
            hard_state=hard_state,
            snapshot=state.installed,
            entries=entries,
            messages=tuple(state.outbox),
            messages_after=tuple(state.outbox_after),
            committed=committed,
            reads=tuple(state.reads),
            reads_failed=tuple(state.reads_failed),
            chunks_wanted=tuple(state.chunks_wanted),
            leadership=self._soft_state if soft_state_changed else None,
            removed=removed,
        )
        for queue in (state.outbox, state.outbox_after, state.reads, state.reads_failed, state.chunks_wanted):
            if queue:
                queue.clear()
        state.installed = None
        if committed:
            state.delivered = committed[-1].index
        self._removal_reported = self._removal_reported or removed
        if waits:
            self._unpersisted.append(ready)
        return ready

    def _queue_ack(self, index: Index) -> None:
        state = self._state
        state.ack = None
        if state.role is not RaftRole.FOLLOWER or state.leader == NO_MEMBER:
            return
        reply = AppendReply(state.leader, state.id, state.term, index)
        if reply != self._pending_ack:
            self._pending_ack = reply
            state.send_after_persist(reply)

    def _get_entries_to_apply(self) -> tuple[Entry, ...]:
        state, config = self._state, self._state.config
        log, delivered = state.log, state.delivered
        if log.commit <= delivered or log.persisted <= delivered:
            return ()
        # Deliver only entries that are both committed and durable here, and limit the unapplied backlog.
        high = min(log.commit, log.persisted, state.applied + config.applying_entries_max)
        if high <= delivered:
            return ()
        return state.log.slice(state.delivered + 1, high, config.apply_bytes_max, high)

    def mark_persisted(self, ready: Ready) -> None:
        """Report that the writes of `ready` are durable. Each `Ready` that waits for the disk must be reported in
        order, oldest first.
        """
        if not ready.waits_for_disk:
            return
        if not self._unpersisted or self._unpersisted[0] is not ready:
            raise InvariantBroken(f"Ready batch {ready.number} was reported as durable out of order")
        self._unpersisted.popleft()
        if self._pending_ack in ready.messages_after:
            self._pending_ack = None
        state = self._state
        state.log.finish_write()
        election.on_persisted(state, ready.hard_state)
        if state.role is RaftRole.LEADER:
            replication.on_persisted(state)

    def mark_applied(self, index: Index) -> None:
        """Report that all entries up to `index` have been applied."""
        state = self._state
        if index > state.delivered:
            raise InvariantBroken(
                f"index {index} was reported as applied, but entries were delivered only through index {state.delivered}"
            )
        state.applied = max(state.applied, index)

    def get_delivered_entries(self, low: Index, high: Index) -> tuple[Entry, ...]:
        """Return already delivered entries from `low` to `high`, for an application that is restarting from the latest
        snapshot.
        """
        state = self._state
        if high > state.delivered:
            raise InvariantBroken(
                f"cannot redeliver entry {high}: entries were delivered only through index {state.delivered}"
            )
        return state.log.slice(low, high, state.config.apply_bytes_max, high) if low <= high else ()

    # --- snapshots and compaction ----------------------------------------------------------------------------------
    def make_snapshot_meta(self, index: Index) -> SnapshotMeta | None:
        """Return the metadata for a snapshot of the application at `index`, or None if an existing snapshot already
        covers that index.
        """
        log = self._state.log
        if index > self._state.delivered:
            raise InvariantBroken(
                f"cannot take a snapshot at index {index}: entries were delivered only through index {self._state.delivered}"
            )
        term = log.term_at(index)
        if term is None or index <= log.snapshot.index:
            return None
        return SnapshotMeta(index, term, log.membership_at(index))

    def record_snapshot(self, meta: SnapshotMeta, *, kept_entries: int) -> Index:
        """Record that a snapshot is durable, and compact the log.

        Of the entries that the snapshot covers, the last `kept_entries` are retained, along with any entries that
        followers will soon need. Return the last index that was discarded from memory. The stored log may be compacted
        up to the same index.
        """
        state = self._state
        if meta.index > state.log.snapshot.index:
            state.log.snapshot = meta
        return snapshot.compact_log(state, kept_entries)
