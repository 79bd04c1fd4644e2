"""Tracks each follower's replication progress and flow control on the leader.

In the PROBE state, the end of the follower's log is unknown, so appends are sent one at a time. In REPLICATE, appends
are pipelined and `next` runs ahead of `match`. In SNAPSHOT, the follower needs compacted entries, so it is sent
snapshot chunks instead.
"""

from __future__ import annotations

from collections import deque
from enum import Enum

from attrs import define, field

from swarm.raft.messages import Index, SnapshotMeta


class ProgressState(Enum):
    """The mode in which the leader replicates to a follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@define
class SnapshotTransfer:
    """The progress of sending a snapshot to a follower."""

    meta: SnapshotMeta
    """The metadata of the snapshot being sent. The transfer does not restart if a newer snapshot is taken."""
    total: int | None = None
    """The number of chunks, or None until the first chunk has been supplied."""
    next: int = 0
    """The number of the next chunk to send."""
    acked: int = 0
    """The number of leading chunks that have been acknowledged. Invariant: `acked <= next`."""
    rewound_at: int | None = None
    """The number of the missing chunk from which the leader has already restarted sending, or None. This keeps repeated
    reports of the same gap from causing more retransmissions.
    """
    idle_ticks: int = 0
    """The number of ticks since `acked` last advanced."""


@define
class FollowerProgress:
    """The leader's record of one member's replication progress. Invariant: `match < next`."""

    next: Index
    """The index of the next entry to send."""
    match: Index = 0
    """The highest index up to which the member's log is durable and matches the leader's. Within a term it never
    decreases, unless the member's disk loses writes.
    """
    state: ProgressState = ProgressState.PROBE
    inflight: deque[tuple[Index, int]] = field(factory=deque)
    """The in-flight appends as (last index, size in bytes), oldest first."""
    inflight_bytes: int = 0
    probing: bool = False
    """True if a probe append is in flight. Used only in the PROBE state."""
    active: bool = False
    """True if the leader has heard from the member since the last quorum check."""
    was_active: bool = False
    """True if the leader heard from the member in the period before the last quorum check."""
    commit_sent: Index = 0
    """The commit index that was last sent to the member."""
    wanted_commit: Index = 0
    """The log index that a read on the member is waiting for. Once the leader commits this index, it notifies the
    member within one tick.
    """
    acked_round: int = 0
    """The latest ReadIndex round that the member has acknowledged."""
    heartbeat_sent_at: int = 0
    """The tick at which the leader last sent the member a heartbeat. An append also counts as a heartbeat if no other
    append was in flight.
    """
    progressed_at: int = 0
    """The tick at which replication to the member last made progress. This is when the oldest in-flight append was
    sent, or when `match` last advanced, whichever is later.
    """
    differs_at: Index = 0
    """The index of the first entry that is committed on the member but missing from the leader's log, or 0 if there is
    none. A member that has diverged like this accepts no entries.
    """
    transfer: SnapshotTransfer | None = None
    """The snapshot transfer in progress. Set only in the SNAPSHOT state."""
    round_target: Index = 0
    """For a learner, the leader's last index at the start of the current catch-up round (thesis 4.2.1)."""
    round_started: int = 0
    """For a learner, the tick at which the current catch-up round started."""

    @property
    def needs_probe(self) -> bool:
        """True if the leader is still probing for the end of the member's log. The leader must then send an append even
        if it has no new entries.
        """
        return self.state is ProgressState.PROBE and self.match < self.next - 1

    @property
    def has_inflight_appends(self) -> bool:
        """True if an append is still awaiting its reply."""
        return self.probing or bool(self.inflight)

    def record_sent(self, last_index: Index, size_bytes: int) -> None:
        """Record that an append ending at `last_index` is in flight."""
        if self.state is ProgressState.PROBE:
            self.probing = True
            return
        self.next = last_index + 1
        self.inflight.append((last_index, size_bytes))
        self.inflight_bytes += size_bytes

    def record_ack(self, index: Index) -> bool:
        """Record that the member has all entries up to `index`. Return True if this advanced `match`."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        if self.state is ProgressState.PROBE:
            self.probing = False
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        return True

    def record_rejection(self, prev_index: Index, retry_index: Index) -> bool:
        """Record that the member rejected the append after `prev_index`, and resume probing at `retry_index`. Return
        False if the rejection is stale.
        """
        if self.state is ProgressState.SNAPSHOT or prev_index <= self.match:
            return False
        # While probing, only the reply to the latest probe is relevant.
        if self.state is ProgressState.PROBE and self.next - 1 != prev_index:
            return False
        self.become_probe()
        self.next = max(min(prev_index, retry_index), self.match + 1)
        return True

    def record_lost_entries(self, last_index: Index) -> None:
        """Record that the member's log now ends at `last_index`, before entries that it had acknowledged, and resend
        the entries from that point. If the report is stale, the only cost is one extra probe.
        """
        self.match = last_index
        if self.state is not ProgressState.SNAPSHOT:
            self.become_probe()

    def become_probe(self) -> None:
        """Switch to PROBE and search for the end of the member's log, starting from `match`."""
        self.state = ProgressState.PROBE
        self.transfer = None
        self.probing = False
        self._reset_inflight()
        self.next = self.match + 1

    def become_replicate(self) -> None:
        """Switch to REPLICATE and pipeline appends. The member's log is known to match up to `match`."""
        self.state = ProgressState.REPLICATE
        self.transfer = None
        self._reset_inflight()
        self.next = self.match + 1

    def become_snapshot(self, meta: SnapshotMeta) -> None:
        """Switch to SNAPSHOT and start sending this snapshot to the member."""
        self.state = ProgressState.SNAPSHOT
        self.transfer = SnapshotTransfer(meta)
        self._reset_inflight()

    def _reset_inflight(self) -> None:
        self.inflight.clear()
        self.inflight_bytes = 0
