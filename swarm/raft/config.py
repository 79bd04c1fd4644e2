"""Defines Raft's limits and timeouts, with the rationale for each.

Timeouts are measured in ticks. The caller of `Raft.tick` chooses the length of a tick (50 ms in production).
"""

from __future__ import annotations

from attrs import field, frozen
from attrs.validators import ge

ELECTION_TIMEOUT_TICKS = 24
"""The election timeout in ticks (1.2 s). It is far longer than a stall on a busy host (the worst observed was 0.3 s).
Twice this timeout plus a vote is still under 3 s, which bounds failover when a leader stops without closing its
connections.
"""
HEARTBEAT_INTERVAL_TICKS = 6
"""The heartbeat interval in ticks, which gives four heartbeats per election timeout. In a three-member cluster, the
leader uses 0.1% of a CPU core for each heartbeat that it sends per second.
"""
CAMPAIGN_RETRY_TICKS = 3
"""The minimum number of ticks before a failed campaign is retried. The upper bound of the random delay doubles with
every attempt, up to one election timeout. An election takes two round trips and one disk write, which is well under 150
ms within a data center.
"""

ENTRY_BYTES_MAX = 4 * 1024 * 1024
"""The maximum size of a proposal. Sending a larger entry would delay heartbeats for too long."""
APPEND_BYTES_MAX = 256 * 1024
"""The maximum total size of the entries in one append. A larger entry is sent on its own."""
APPEND_ENTRIES_MAX = 1024
"""The maximum number of entries in one append. This bounds the duration of one step."""
INFLIGHT_APPENDS_MAX = 256
"""The maximum number of in-flight appends to one follower before the leader waits for an acknowledgment."""
INFLIGHT_BYTES_MAX = 512 * 1024
"""The maximum number of in-flight bytes to one follower, which matches the capacity of a link's send queue. As long as
fewer bytes are in flight, another append may be sent, whatever its size.
"""
UNCOMMITTED_ENTRIES_MAX = 65_536
"""The maximum number of uncommitted proposals. Further ones raise `Overloaded`, so that a leader without a quorum does
not run out of memory.
"""
UNCOMMITTED_BYTES_MAX = 64 * 1024 * 1024
"""The maximum total size of uncommitted proposals. A proposal is always accepted if no other is pending."""
APPLY_BATCH_BYTES_MAX = 1024 * 1024
"""The maximum total size of the committed entries in one `Ready`. A larger entry is delivered on its own."""
APPLYING_ENTRIES_MAX = 65_536
"""The maximum number of committed entries that have been delivered but not yet reported as applied."""

SNAPSHOT_CHUNK_BYTES = 64 * 1024
"""The size of a snapshot chunk. It is large enough for good throughput, but small enough that one chunk does not
monopolize a lane (a channel of a connection) that other traffic shares.
"""
SNAPSHOT_CHUNKS_MAX = 65_536
"""The maximum number of chunks in a snapshot (4 GiB). The receiver rejects a larger snapshot."""
INFLIGHT_SNAPSHOT_CHUNKS_MAX = 8
"""The maximum number of in-flight snapshot chunks to one follower. This is 512 KiB, the capacity of a link's send queue."""
COMPACTION_RETAINED_ENTRIES_MAX = 200_000
"""The maximum number of entries that compaction retains for a follower that is catching up (10 s of writes at 20,000
per second). A follower that is further behind starts over from a newer snapshot.
"""
COMPACTION_RETAINED_BYTES_MAX = 256 * 1024 * 1024
"""The maximum size, in bytes, to which the in-memory log may grow while compaction waits for a follower to catch up."""

PENDING_READS_MAX = 4_096
"""The maximum number of reads, local and forwarded, that may wait for a heartbeat round. Further reads are rejected."""
REMOVED_MEMBER_IDS_MAX = 1_024
"""The maximum number of removed member IDs to remember. A member whose ID has been forgotten is treated as an unknown
server, which cannot win an election against live members.
"""


@frozen
class Config:
    """The settings of the Raft core. The defaults are this module's constants; tests use smaller values."""

    election_ticks: int = field(default=ELECTION_TIMEOUT_TICKS, validator=ge(2))
    heartbeat_ticks: int = field(default=HEARTBEAT_INTERVAL_TICKS, validator=ge(1))
    retry_ticks: int = field(default=CAMPAIGN_RETRY_TICKS, validator=ge(1))
    entry_bytes_max: int = ENTRY_BYTES_MAX
    append_bytes_max: int = APPEND_BYTES_MAX
    append_entries_max: int = field(default=APPEND_ENTRIES_MAX, validator=ge(1))
    inflight_appends_max: int = field(default=INFLIGHT_APPENDS_MAX, validator=ge(1))
    inflight_bytes_max: int = INFLIGHT_BYTES_MAX
    uncommitted_entries_max: int = UNCOMMITTED_ENTRIES_MAX
    uncommitted_bytes_max: int = UNCOMMITTED_BYTES_MAX
    apply_bytes_max: int = APPLY_BATCH_BYTES_MAX
    applying_entries_max: int = APPLYING_ENTRIES_MAX
    snapshot_window: int = field(default=INFLIGHT_SNAPSHOT_CHUNKS_MAX, validator=ge(1))
    compaction_hold_entries: int = COMPACTION_RETAINED_ENTRIES_MAX
    compaction_hold_bytes: int = COMPACTION_RETAINED_BYTES_MAX
    reads_max: int = PENDING_READS_MAX

    def __attrs_post_init__(self) -> None:
        if self.heartbeat_ticks >= self.election_ticks:
            raise ValueError(
                f"heartbeat_ticks {self.heartbeat_ticks} must be less than election_ticks {self.election_ticks}"
            )
