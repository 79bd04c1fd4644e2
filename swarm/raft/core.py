"""Consensus for one member, as a state machine without input or output.

How to drive it
---------------
Feed it: `tick` at a steady pace, `step` with every message that arrives, `propose` and its kin with what clients want.
Then take what has come up, as long as there is something:

    while (ready := raft.ready()) is not None:
        send(ready.messages)                      # at once
        write(ready)                              # snapshot, then hard state and entries, durably, in one go
        raft.persisted(ready)                     # ... when that write, and every earlier one, is on disk
        send(ready.messages_after)                # only now
        apply(ready.snapshot, ready.committed)    # in order; then raft.applied(index)

`ready` hands out everything once and does not wait for the disk: it may be called again, and messages stepped, while earlier
writes are under way. Three rules make that safe.

1. Writes reach the disk in the order of `Ready.number`; several may be merged into one (group commit). `persisted` is called
   for every Ready that `waits`, in that order, those with nothing to write included. The others are done at once, so that
   what gathers behind a disk that takes nothing for days is bounded.
2. `messages_after` of a Ready leave after its `persisted`. They carry votes and acknowledgements, which promise that this
   member will not forget. `messages` promise nothing: a leader's appends are there, so that followers write while the
   leader does (thesis 10.2.1).
3. `entries` replace the stored log from their first index on. A suffix may be replaced while its own write is under way;
   the core remembers, and counts for itself only what is durable and still stands. A leader commits an entry without its
   own disk when a majority of others has it.

`committed` holds only entries that are durable here, so that they may be applied without waiting. `snapshot` is to be saved
before it is applied, and replaces log and application state.

After a restart the same constructor takes what the disk holds. A member that knows nobody (it is about to join) starts with
nothing, and waits to be fed. One that comes back is made `wary`, since its disk may have been set back without a trace; one
whose disk may have lost promises `is_recovering`: it takes part again after `take_part` (see `recovery.py`). A core that raises
`InvariantBroken` must not be used any more.

Nothing here knows trio, clocks, files or loggers. `random(low, high)` is the one source of chance.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from swarm.raft.config import Config
from swarm.raft.errors import EntryTooLarge, InvariantBroken, NotLeader, Overloaded, StaleTerm, TransferInProgress
from swarm.raft.log import Log
from swarm.raft.messages import (
    NOBODY,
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
from swarm.raft.ready import ChunkWanted, RaftRole, Ready, SoftState
from swarm.raft.recovery import Return
from swarm.raft.rules import election, membership, read_index, replication, snapshot, transfer
from swarm.raft.state import RandomInt, State
from swarm.raft.table import TABLE, TO_LEADER
from swarm.raft.view import RaftView

_FROM_LEADER = (Append, Heartbeat, Commit, SnapshotChunk, TimeoutNow)
"""Messages that only the leader of their term sends."""


class Raft(RaftView):
    """One member. `hard_state`, `stored` (the newest snapshot) and `entries` are what its disk holds."""

    def __init__(
        self,
        raft_id: RaftId,
        *,
        random: RandomInt,
        config: Config | None = None,
        hard_state: HardState | None = None,
        stored: SnapshotMeta | None = None,
        entries: Sequence[Entry] = (),
        is_recovering: bool = False,
        wary: bool = False,
    ) -> None:
        hard_state = hard_state or HardState()
        log = Log(stored or SnapshotMeta(), entries, hard_state.commit)
        if raft_id == NOBODY:
            raise ValueError("0 is not a member number")
        self._state = State(raft_id, config or Config(), random, hard_state, log)
        self._state.is_recovering = is_recovering
        self._state.wary_until = self._state.config.election_ticks * election.WARY_TIMEOUTS if wary else 0
        self._number = 0
        self._open: deque[Ready] = deque()
        self._announced = (hard_state.term, hard_state.vote)
        self._led = SoftState(hard_state.term, NOBODY, RaftRole.FOLLOWER)
        self._removal_reported = False
        self._promised: AppendReply | None = None
        """The newest acknowledgement that waits for the disk. A leader that asks again in the meantime gets no second
        one."""
        if raft_id in log.membership_at(log.commit).removed:
            membership.retire(self._state)
        if self._state.may_campaign and not self._state.others:
            election.pre_campaign(self._state)

    # --- fed by the world ------------------------------------------------------------------------------------------
    def tick(self) -> None:
        """Let one tick pass."""
        state = self._state
        state.ticks += 1
        if state.removed or state.is_recovering:
            return
        if state.role is not RaftRole.LEADER:
            election.tick(state)
            return
        replication.tick(state)
        snapshot.tick(state)
        transfer.tick(state)

    def step(self, message: RaftMessage) -> None:
        """Handle one message. Messages may be late, repeated or reordered; stale ones are dropped."""
        state = self._state
        if message.to != state.id or state.removed or state.is_recovering:
            return
        if isinstance(message, Removed):
            membership.on_removed(state, message)
            return
        if message.sender in state.log.membership_at(state.log.commit).removed:
            state.send(Removed(message.sender, state.id, state.term))
            return
        if message.term != state.term and not self._admit(message):
            return
        if state.role is RaftRole.LEADER and type(message) in TO_LEADER and message.sender not in state.progress:
            return
        TABLE[state.role][type(message)](state, message)

    def _admit(self, message: RaftMessage) -> bool:
        """Compare another term's message with the present term (paper 5.1). True when it has to be handled now, in the
        present term."""
        state = self._state
        if message.term < state.term:
            self._answer_stale(message)
            return False
        if isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted):
            return True
        if isinstance(message, Vote) and not message.transfer and election.is_protected(state):
            return False
        state.step_back(message.term, message.sender if isinstance(message, _FROM_LEADER) else NOBODY)
        return True

    def _answer_stale(self, message: RaftMessage) -> None:
        """Tell a leader or candidate of an older term the present one, so that it steps back and can follow."""
        state = self._state
        if isinstance(message, PreVote):
            state.send(PreVoteReply(message.sender, state.id, state.term, False))
        elif isinstance(message, Vote):
            state.send(VoteReply(message.sender, state.id, state.term, False))
        elif isinstance(message, _FROM_LEADER):
            state.send(AppendReply(message.sender, state.id, state.term, 0, True))

    def take_part(self, back: Return) -> None:
        """Let a recovering member take part again. It votes only for candidates that have everything that `back` asks for.

        It gives no vote in the newest term that any member knows, since it may have given one and forgotten it.
        """
        state = self._state
        state.is_recovering, state.forgotten = False, 0
        state.required_last_entry = (back.last_term, back.last_index)
        if state.others:
            state.step_back(max(back.term, state.term), NOBODY)
            state.vote = state.vote or state.id
        elif state.may_campaign:
            election.pre_campaign(state)

    def hint_leader_lost(self, leader: RaftId) -> None:
        """The link to `leader` was lost. If that member leads, ask for votes now instead of waiting for the election
        timeout."""
        if not self._state.removed:
            election.hint_leader_lost(self._state, leader)

    def report_unreachable(self, member: RaftId) -> None:
        """Messages to `member` are probably lost. Find out again how far its log reaches before sending more."""
        progress = self._state.progress.get(member)
        if progress is not None and progress.state.value == "replicate":
            progress.become_probe()

    def report_snapshot(self, member: RaftId, ok: bool) -> None:
        """Report how fetching or sending chunks for `member` went. After a failure it starts over with the newest
        snapshot."""
        snapshot.report(self._state, member, ok)

    def supply_chunk(self, wanted: ChunkWanted, total: int, data: bytes) -> None:
        """Pass in the chunk that `Ready.chunks_wanted` asked for. `total` is the snapshot's number of chunks."""
        snapshot.supply(self._state, wanted, total, data)

    # --- asked by clients ------------------------------------------------------------------------------------------
    def propose(self, data: bytes, *, term: Term | None = None) -> Index:
        """Append `data` and return its index. It is committed once `Ready.committed` contains it.

        `term` fences the caller: if the present term is another one, the proposal is refused. Raises `NotLeader`,
        `StaleTerm`, `TransferInProgress`, `EntryTooLarge`, `Overloaded`.
        """
        state = self._state
        self._check_proposable(term)
        size, config = len(data), state.config
        if size > config.entry_bytes_max:
            raise EntryTooLarge(size, config.entry_bytes_max)
        self._check_room(size)
        state.append(EntryKind.NORMAL, (data,))
        return state.log.last_index

    def _check_proposable(self, term: Term | None) -> None:
        state = self._state
        if term is not None and term != state.term:
            raise StaleTerm(term, state.term)
        if state.role is not RaftRole.LEADER:
            raise NotLeader(state.leader)
        if state.transfer_target:
            raise TransferInProgress(state.transfer_target)

    def _check_room(self, size: int) -> None:
        state, config = self._state, self._state.config
        under_way = state.log.last_index - state.log.commit
        if under_way >= config.uncommitted_entries_max:
            raise Overloaded(
                f"{under_way} proposals are not committed yet, the limit is {config.uncommitted_entries_max}"
            )
        if state.uncommitted_bytes and state.uncommitted_bytes + size > config.uncommitted_bytes_max:
            raise Overloaded(f"{state.uncommitted_bytes} proposed bytes are not committed yet")

    def read_index(self, context: int) -> None:
        """Ask up to which index a linearizable read must see the log. The answer comes in `Ready.reads` or
        `Ready.reads_failed`, or is lost with a message.

        `context` identifies the caller's read. Raises `NotLeader` when no leader is known, `Overloaded`.
        """
        read_index.request(self._state, context)

    def transfer(self, target: RaftId | None = None) -> RaftId:
        """Hand leadership to `target`, or to the live voter with the longest log. Returns the target.

        Proposals are refused until another member leads or an election timeout has passed. Raises `NotLeader`,
        `NoTransferTarget`.
        """
        return transfer.start(self._state, target)

    def change_membership(self, change: MembershipChange) -> Index:
        """Append one membership change and return its index. Raises `NotLeader`, `TransferInProgress`, `ChangePending`,
        `ChangeRefused`."""
        return membership.change(self._state, change)

    def campaign(self) -> None:
        """Ask for votes now."""
        if self._state.role is not RaftRole.LEADER:
            election.pre_campaign(self._state)

    # --- taken and done by the world -------------------------------------------------------------------------------
    def ready(self) -> Ready | None:
        """Everything that has come up since the last call; None when there is nothing. See the top of this module."""
        state = self._state
        if state.role is RaftRole.LEADER:
            if state.reads_queued:
                read_index.flush(state)
            replication.flush(state)
        if state.ack is not None:
            self._acknowledge(state.ack)
        committed = self._committed()
        led = self._led
        led_changed = led.role is not state.role or led.leader != state.leader or led.term != state.term
        hard_changed = self._announced != (state.term, state.vote)
        removed = state.removed and not self._removal_reported
        something = (
            committed or state.outbox or state.outbox_after or state.log.has_untaken or state.reads or removed
            or hard_changed or state.installed or state.reads_failed or state.chunks_wanted or led_changed
        )  # fmt: skip
        return self._take(committed, led_changed, hard_changed, removed) if something else None

    def _take(self, committed: tuple[Entry, ...], led_changed: bool, hard_changed: bool, removed: bool) -> Ready:
        state = self._state
        waits = bool(hard_changed or state.installed or state.outbox_after or state.log.has_untaken)
        entries = state.log.take() if waits else ()
        if led_changed:
            self._led = SoftState(state.term, state.leader, state.role)
        hard_state = None
        if hard_changed or entries or state.installed:
            hard_state = HardState(state.term, state.vote, state.log.commit)
            self._announced = (state.term, state.vote)
        self._number += 1
        ready = Ready(
            number=self._number,
            hard_state=hard_state,
            snapshot=state.installed,
            entries=entries,
            messages=tuple(state.outbox),
            messages_after=tuple(state.outbox_after),
            committed=committed,
            reads=tuple(state.reads),
            reads_failed=tuple(state.reads_failed),
            chunks_wanted=tuple(state.chunks_wanted),
            leadership=self._led if led_changed else None,
            removed=removed,
        )
        for taken in (state.outbox, state.outbox_after, state.reads, state.reads_failed, state.chunks_wanted):
            if taken:
                taken.clear()
        state.installed = None
        if committed:
            state.delivered = committed[-1].index
        self._removal_reported = self._removal_reported or removed
        if waits:
            self._open.append(ready)
        return ready

    def _acknowledge(self, index: Index) -> None:
        state = self._state
        state.ack = None
        if state.role is not RaftRole.FOLLOWER or state.leader == NOBODY:
            return
        reply = AppendReply(state.leader, state.id, state.term, index)
        if reply != self._promised:
            self._promised = reply
            state.send_after(reply)

    def _committed(self) -> tuple[Entry, ...]:
        state, config = self._state, self._state.config
        log, delivered = state.log, state.delivered
        if log.commit <= delivered or log.persisted <= delivered:
            return ()
        high = min(log.commit, log.persisted, state.applied + config.applying_entries_max)
        if high <= delivered:
            return ()
        return state.log.slice(state.delivered + 1, high, config.apply_bytes_max, high)

    def persisted(self, ready: Ready) -> None:
        """Report that the writes of `ready` are durable. It must be the oldest one that waits and was not reported
        yet."""
        if not ready.waits:
            return
        if not self._open or self._open[0] is not ready:
            raise InvariantBroken(f"Ready {ready.number} was reported as durable out of order")
        self._open.popleft()
        if self._promised in ready.messages_after:
            self._promised = None
        state = self._state
        state.log.written()
        election.on_persisted(state, ready.hard_state)
        if state.role is RaftRole.LEADER:
            replication.on_persisted(state)

    def applied(self, index: Index) -> None:
        """Report that everything up to `index` was applied."""
        state = self._state
        if index > state.delivered:
            raise InvariantBroken(f"{index} was reported as applied, {state.delivered} was delivered")
        state.applied = max(state.applied, index)

    def redelivered(self, low: Index, high: Index) -> tuple[Entry, ...]:
        """The committed entries from `low` to `high` again, for an application that starts over from the newest
        snapshot."""
        state = self._state
        if high > state.delivered:
            raise InvariantBroken(f"entry {high} was asked for again, {state.delivered} was delivered")
        return state.log.slice(low, high, state.config.apply_bytes_max, high) if low <= high else ()

    # --- snapshots and compaction ----------------------------------------------------------------------------------
    def describe_snapshot(self, index: Index) -> SnapshotMeta | None:
        """The description for a snapshot of the application as of `index`. None when a newer snapshot exists
        already."""
        log = self._state.log
        if index > self._state.delivered:
            raise InvariantBroken(f"a snapshot of {index} was to be taken, {self._state.delivered} was delivered")
        term = log.term_at(index)
        if term is None or index <= log.snapshot.index:
            return None
        return SnapshotMeta(index, term, log.membership_at(index))

    def snapshot_taken(self, meta: SnapshotMeta, *, kept_entries: int) -> Index:
        """Note that the snapshot is durable, and forget the entries that it covers, except `kept_entries` and those
        that followers will soon need.

        Returns the last index that is gone from memory. The stored log may be compacted up to there too.
        """
        state = self._state
        if meta.index > state.log.snapshot.index:
            state.log.snapshot = meta
        return snapshot.compact(state, kept_entries)
