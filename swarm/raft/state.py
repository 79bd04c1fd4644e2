"""Holds a Raft member's mutable state and the operations that all handlers share: sending, role changes and membership
updates.

The handlers in `election`, `replication`, `read_index`, `snapshot`, `transfer` and `membership` operate on this state.
Code outside this package uses only `core`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

from attrs import define, field, frozen

from swarm.raft.config import Config
from swarm.raft.log import Log
from swarm.raft.messages import (
    NO_MEMBER,
    Entry,
    EntryKind,
    HardState,
    Index,
    RaftId,
    RaftMessage,
    RaftSnapshot,
    SnapshotMeta,
    Term,
)
from swarm.raft.progress import FollowerProgress
from swarm.raft.ready import ChunkRequest, RaftRole, ReadState

RandomIntFunction = Callable[[int, int], int]
"""A function that returns a random integer between `low` and `high` inclusive."""


@frozen
class ReadRound:
    """A batch of reads that one round of heartbeats confirms."""

    number: int
    commit: Index
    """The leader's commit index at the start of the round. The reads must observe all entries up to it."""
    reads: tuple[tuple[RaftId, int], ...]
    """The reads, as (member ID, context) pairs."""


@define
class IncomingSnapshot:
    """A partially received snapshot. All chunks must come from the same sender, because each member may split its
    snapshot into chunks differently.
    """

    sender: RaftId
    meta: SnapshotMeta
    total: int
    chunks: list[bytes] = field(repr=False)


class RaftState:
    """The mutable state of one Raft member. Its fields are private to this package."""

    def __init__(
        self, raft_id: RaftId, config: Config, random: RandomIntFunction, hard_state: HardState, log: Log
    ) -> None:
        self.id = raft_id
        self.config = config
        self.random = random
        self.log = log
        self.term: Term = hard_state.term
        self.vote: RaftId = hard_state.vote
        self.durable_vote = (hard_state.term, hard_state.vote)
        """The term and vote that are currently on disk."""
        self.role = RaftRole.FOLLOWER
        self.leader: RaftId = NO_MEMBER
        self.removed = False
        """True if this member was removed from the cluster and no longer responds."""
        self.is_recovering = False
        """True if this member may have lost votes or acknowledgments. It does not participate until `finish_recovery`
        is called.
        """
        self.startup_guard_until = 0
        """The tick at which the startup guard expires. The guard makes a newly started member campaign only if no voter
        rejects its pre-vote. The guard ends early once a leader is known.
        """
        self.forgotten: Index = 0
        """The index of a committed entry that this member acknowledged to the leader but no longer has, or 0 if there
        is none.
        """
        self.required_last_entry: tuple[Term, Index] = (0, 0)
        """The (term, index) of the last entry that any leader's log must contain. If that entry is beyond the end of
        this member's log, this member is missing entries.
        """
        self.differs_at: Index = 0
        """The index of an entry that is committed in this log but missing from the leader's log, or 0 if there is none.
        While the value is nonzero, this member follows the leader, but does not acknowledge entries or vote.
        """
        self.applied: Index = log.snapshot.index
        """The last index that the application has reported as applied."""
        self.delivered: Index = log.snapshot.index
        """The last index delivered to the application. Invariant: `applied <= delivered <= log.persisted`."""

        self.ticks = 0
        self.elapsed = 0
        """The number of ticks since the last message from the leader (on a follower), the start of the campaign (on a
        candidate) or the last quorum check (on the leader).
        """
        self.attempts = 0
        """The number of campaigns since this member last heard from a leader. Each campaign increases the backoff delay."""
        self.timeout = 0
        """The randomized election timeout: the value of `elapsed` at which a follower or candidate campaigns."""
        self.votes: dict[RaftId, bool] = {}

        self.progress: dict[RaftId, FollowerProgress] = {}
        """The replication progress of every member, including this one. Leader only."""
        self.first_own: Index = 0
        """The index of the first entry of the current term. Leader only."""
        self.uncommitted_bytes = 0
        """The total data size of the uncommitted entries. Leader only."""
        self.transfer_target: RaftId = NO_MEMBER
        self.transfer_elapsed = 0

        self.read_round = 0
        self.reads_queued: list[tuple[RaftId, int]] = []
        """The reads that are waiting for the next heartbeat round. Leader only."""
        self.read_rounds: deque[ReadRound] = deque()
        """The read rounds in progress, oldest first. Leader only."""
        self.reads_forwarded: set[int] = set()
        """The contexts of the reads that were forwarded to the leader. Follower only."""

        self.incoming: IncomingSnapshot | None = None

        self.outbox: list[RaftMessage] = []
        self.outbox_after: list[RaftMessage] = []
        self.ack: Index | None = None
        """The highest index to acknowledge in the next Ready, so that one reply covers a batch of appends. Follower only."""
        self.installed: RaftSnapshot | None = None
        self.reads: list[ReadState] = []
        self.reads_failed: list[int] = []
        self.chunks_wanted: list[ChunkRequest] = []
        self.reset_election_timeout()

    # --- queries ---------------------------------------------------------------------------------------------------
    @property
    def voters(self) -> frozenset[RaftId]:
        """The voters of the current membership."""
        return self.log.voters

    @property
    def other_voters(self) -> list[RaftId]:
        """The IDs of the other voters, sorted."""
        return sorted(self.voters - {self.id})

    @property
    def active_other_voters(self) -> list[RaftId]:
        """The sorted IDs of the other voters that are responding to the leader. A quorum check resets each voter's
        `active` flag, so right after a check, the flags from the previous period are used instead.
        """
        others, progress = self.other_voters, self.progress
        return [voter for voter in others if progress[voter].active] or [
            voter for voter in others if progress[voter].was_active
        ]

    @property
    def has_committed_in_term(self) -> bool:
        """True if the leader has committed an entry in its own term, which means that its commit index is up to date
        (thesis 6.4).
        """
        return self.log.term_at(self.log.commit) == self.term

    @property
    def can_campaign(self) -> bool:
        """True if this member is eligible to become leader.

        A member whose own removal is not yet committed must remain eligible, because it may be the only one that has
        that entry (thesis 4.2.2).
        """
        log = self.log
        if (
            self.removed
            or self.is_recovering
            or self.differs_at
            or (log.last_term, log.last_index) < self.required_last_entry
        ):
            return False
        return self.id in self.voters or (
            log.membership_index > log.commit and self.id in log.membership_at(log.commit).voters
        )

    @property
    def is_vote_durable(self) -> bool:
        """True if the current term and vote are on disk. If disk writes are failing, this stays False, which shows that
        a new vote could not be stored either.
        """
        return self.durable_vote == (self.term, self.vote)

    @property
    def in_startup_guard(self) -> bool:
        """True if this member has just started, and so may campaign only if no voter rejects its pre-vote. The member's
        disk may have been rolled back undetectably, in which case a majority that includes this member cannot be
        trusted.
        """
        return self.ticks < self.startup_guard_until

    def can_vote_for(self, last_index: Index, last_term: Term) -> bool:
        """Return True if a candidate with this last entry is up to date enough to get this member's vote (paper 5.4.1)."""
        is_complete = (last_term, last_index) >= self.required_last_entry and not self.differs_at
        return is_complete and self.log.is_up_to_date(last_index, last_term)

    # --- sending ---------------------------------------------------------------------------------------------------
    def send(self, message: RaftMessage) -> None:
        """Queue a message to be sent immediately. The message must not depend on state that is not yet durable, because
        a crash could lose that state.
        """
        self.outbox.append(message)

    def send_after_persist(self, message: RaftMessage) -> None:
        """Queue a message to be sent once all pending writes are durable. Use this for votes and acknowledgments."""
        self.outbox_after.append(message)

    # --- role changes ----------------------------------------------------------------------------------------------
    def follow_leader(self, leader: RaftId) -> None:
        """Record a message from the leader of the current term: become its follower and reset the election timer."""
        if self.role is not RaftRole.FOLLOWER or self.leader != leader:
            self.become_follower(self.term, leader)
        self.elapsed = 0
        if self.attempts:
            self.attempts = 0
            self.reset_election_timeout()

    def become_follower(self, term: Term, leader: RaftId) -> None:
        """Become a follower in `term`, with `leader` as the leader if it is known. Discard the state of the previous role."""
        if term > self.term:
            self.term = term
            self.vote = NO_MEMBER
            self.ack = None
        self.role = RaftRole.FOLLOWER
        self._set_leader(leader)
        self.elapsed = 0
        self.reset_election_timeout()
        self.votes = {}
        self.progress = {}
        self.transfer_target = NO_MEMBER
        self.chunks_wanted.clear()
        self.uncommitted_bytes = 0

    def forget_leader(self) -> None:
        """Record that no leader is known."""
        self._set_leader(NO_MEMBER)

    def enter_recovery(self, lost_index: Index) -> None:
        """Enter recovery and stop participating in the cluster. This member has lost the entry at `lost_index` after
        acknowledging that entry to the leader.
        """
        self.become_follower(self.term, NO_MEMBER)
        self.is_recovering, self.forgotten = True, lost_index

    def become_leader(self) -> None:
        """Become the leader of the current term and reset the leader-only state."""
        self.role = RaftRole.LEADER
        self._set_leader(self.id)
        self.elapsed = 0
        self.attempts = 0
        self.first_own = self.log.last_index + 1
        self.votes = {}
        self.read_round = 0
        self.uncommitted_bytes = self.log.count_bytes_after(self.log.commit)

    def _set_leader(self, leader: RaftId) -> None:
        if leader == self.leader:
            return
        self.leader, self.startup_guard_until = leader, 0
        # Pending reads depended on the previous leader. Fail the local ones so that the caller can retry them.
        lost = [context for reader_id, context in self._iter_leader_reads() if reader_id == self.id]
        self.reads_failed.extend([*lost, *sorted(self.reads_forwarded)])
        self.reads_queued.clear()
        self.read_rounds.clear()
        self.reads_forwarded.clear()

    def _iter_leader_reads(self) -> Iterable[tuple[RaftId, int]]:
        for waiting in self.read_rounds:
            yield from waiting.reads
        yield from self.reads_queued

    def reset_election_timeout(self) -> None:
        """Pick the next randomized election timeout (paper 5.2). The timeout is long while a leader may still exist,
        and short between failed campaigns.
        """
        config = self.config
        if not self.attempts:
            self.timeout = self.random(config.election_ticks, 2 * config.election_ticks - 1)
            return
        longest = min(config.retry_ticks << min(self.attempts, 16), config.election_ticks)
        self.timeout = self.random(min(config.retry_ticks, longest), longest)

    # --- the log ---------------------------------------------------------------------------------------------------
    def append(self, kind: EntryKind, payloads: Iterable[bytes]) -> None:
        """Append entries in the current term. Leader only."""
        log, term = self.log, self.term
        entries = [Entry(index, term, kind, data) for index, data in enumerate(payloads, log.last_index + 1)]
        before = log.size_bytes
        log.append(entries)
        self.uncommitted_bytes += log.size_bytes - before
        if kind is EntryKind.MEMBERSHIP:
            self.sync_follower_progress()

    def sync_follower_progress(self) -> None:
        """Add and remove progress records so that the leader replicates to exactly the current members."""
        membership = self.log.membership
        for raft_id in [raft_id for raft_id in self.progress if raft_id not in membership.ids]:
            del self.progress[raft_id]
        for raft_id in sorted(membership.ids - self.progress.keys()):
            fresh = FollowerProgress(next=self.log.last_index + 1, active=True)
            fresh.round_target, fresh.round_started = self.log.last_index, self.ticks
            fresh.heartbeat_sent_at = self.ticks
            self.progress[raft_id] = fresh
        if self.id in self.progress:
            self.progress[self.id].match = self.log.persisted
