"""Transfers snapshots in chunks, using a sliding window and resuming from the first missing chunk.

The core does not hold the snapshots that it sends. It requests chunks through `Ready.chunks_wanted`, and the caller
supplies them. Received chunks are buffered until the snapshot is complete. Chunks travel on their own lane, so they do
not delay entries or heartbeats.
"""

from __future__ import annotations

from swarm.raft.config import SNAPSHOT_CHUNKS_MAX
from swarm.raft.messages import Index, RaftId, RaftSnapshot, SnapshotChunk, SnapshotReply
from swarm.raft.progress import FollowerProgress, ProgressState
from swarm.raft.ready import ChunkRequest, RaftRole
from swarm.raft.rules import membership
from swarm.raft.state import IncomingSnapshot, RaftState


# --- leader --------------------------------------------------------------------------------------------------------
def maybe_send_snapshot(state: RaftState, raft_id: RaftId, progress: FollowerProgress) -> None:
    """Start sending the latest snapshot to a member, provided that the member is active and its log has not diverged.
    Chunks sent to any other member would only fill up the send queues.
    """
    if progress.active and not progress.differs_at:
        progress.become_snapshot(state.log.snapshot)
        request_chunks(state, raft_id, progress)


def request_chunks(state: RaftState, raft_id: RaftId, progress: FollowerProgress) -> None:
    """Ask the caller to load as many snapshot chunks as fit in the send window. At first only one chunk is requested,
    because the total number of chunks is unknown until that chunk is supplied.
    """
    transfer = progress.transfer
    if transfer is None:
        return
    end = transfer.acked + state.config.snapshot_window if transfer.total is not None else 1
    while transfer.next < min(end, transfer.total or 1):
        state.chunks_wanted.append(ChunkRequest(raft_id, transfer.meta, transfer.next))
        transfer.next += 1


def send_chunk(state: RaftState, request: ChunkRequest, total: int, data: bytes) -> None:
    """Send a chunk that the caller has loaded, unless the member no longer needs it."""
    progress = state.progress.get(request.to)
    if progress is None or progress.transfer is None or progress.transfer.meta != request.meta:
        return
    first = progress.transfer.total is None
    progress.transfer.total = total
    state.send(SnapshotChunk(request.to, state.id, state.term, request.meta, request.number, total, data))
    if first:
        request_chunks(state, request.to, progress)


def handle_snapshot_reply(state: RaftState, message: SnapshotReply) -> None:
    """Handle a member's report on how much of the snapshot it has received."""
    progress = state.progress[message.sender]
    progress.active = True
    transfer = progress.transfer
    if transfer is None or transfer.meta.index != message.index:
        return
    if message.installed:
        progress.record_ack(message.index)
        progress.become_replicate()
        return
    if message.gap and message.next_number < transfer.next and transfer.rewound_at != message.next_number:
        # Every chunk after a lost one reports the same gap, so rewind only once.
        transfer.rewound_at = message.next_number
        transfer.acked = transfer.next = message.next_number
    elif message.next_number > transfer.acked:
        transfer.acked = message.next_number
        transfer.next = max(transfer.next, transfer.acked)
        transfer.rewound_at = None
    else:
        return
    transfer.idle_ticks = 0
    request_chunks(state, message.sender, progress)


def tick_snapshot_transfers(state: RaftState) -> None:
    """Retransmit from the last acknowledged chunk in any transfer that has made no progress for an election timeout.
    Leader only.
    """
    for raft_id, progress in state.progress.items():
        transfer = progress.transfer
        if transfer is None:
            continue
        transfer.idle_ticks += 1
        if transfer.idle_ticks >= state.config.election_ticks:
            transfer.idle_ticks = 0
            transfer.rewound_at = None
            transfer.next = transfer.acked
            request_chunks(state, raft_id, progress)


def handle_transfer_report(state: RaftState, raft_id: RaftId, ok: bool) -> None:
    """Handle the caller's report on a snapshot transfer. After a failure (the snapshot is no longer on disk), start
    over with the latest snapshot.
    """
    progress = state.progress.get(raft_id)
    if progress is not None and progress.state is ProgressState.SNAPSHOT and not ok:
        progress.become_probe()


def compact_log(state: RaftState, kept_entries: int) -> Index:
    """Compact the log by discarding the entries that the latest snapshot covers.

    The last `kept_entries` entries are retained, along with any entries that active members will soon need. Return the
    last discarded index. The stored log may be compacted up to the same index.
    """
    log, config = state.log, state.config
    through = max(log.snapshot.index - kept_entries, log.base_index)
    # The leader retains entries for lagging followers, but only up to the configured size and count.
    if state.role is RaftRole.LEADER and log.size_bytes <= config.compaction_hold_bytes:
        needed = [
            _get_retention_index(progress)
            for progress in state.progress.values()
            if progress.active and not progress.differs_at
        ]
        retention_index = max(min(needed, default=through), log.last_index - config.compaction_hold_entries)
        through = min(through, retention_index)
    log.compact(through)
    return log.base_index


def _get_retention_index(progress: FollowerProgress) -> Index:
    """Return the index after which entries must be retained for a member. If the leader does not yet know where the
    member's log ends, return 0 so that the whole log is retained.
    """
    return progress.transfer.meta.index if progress.transfer else progress.match


# --- follower ------------------------------------------------------------------------------------------------------
def handle_snapshot_chunk(state: RaftState, message: SnapshotChunk) -> None:
    """Handle a snapshot chunk from the leader. As in `on_append`, the local log is not replaced if it has committed
    entries that the leader lacks.
    """
    state.follow_leader(message.sender)
    meta = message.meta
    if meta.index <= state.log.commit:
        state.differs_at = state.log.find_committed_conflict(meta.index, meta.term, ())
    if state.differs_at:
        return
    # Everything in the snapshot is already committed here, so the leader can stop sending it.
    if meta.index <= state.log.commit:
        _send_snapshot_reply(state, message, message.total, installed=True)
        return
    incoming = _get_or_start_incoming_snapshot(state, message)
    if incoming is None or message.number > len(incoming.chunks):
        arrived = 0 if incoming is None else len(incoming.chunks)
        _send_snapshot_reply(state, message, arrived, gap=True)
        return
    # A lower number is a duplicate, which is only acknowledged again.
    if message.number == len(incoming.chunks):
        incoming.chunks.append(message.data)
    if len(incoming.chunks) < incoming.total:
        _send_snapshot_reply(state, message, len(incoming.chunks))
        return
    state.incoming = None
    _install_snapshot(state, RaftSnapshot(meta, tuple(incoming.chunks)))
    _send_snapshot_reply(state, message, message.total, installed=True)


def _get_or_start_incoming_snapshot(state: RaftState, message: SnapshotChunk) -> IncomingSnapshot | None:
    """Return the incoming snapshot that this chunk belongs to. The first chunk of a snapshot starts a new incoming
    snapshot. Return None for any later chunk of an unknown snapshot.
    """
    incoming = state.incoming
    if incoming is not None and (incoming.sender, incoming.meta) == (message.sender, message.meta):
        return incoming
    if message.number or not 0 < message.total <= SNAPSHOT_CHUNKS_MAX:
        return None
    state.incoming = IncomingSnapshot(message.sender, message.meta, message.total, [])
    return state.incoming


def _install_snapshot(state: RaftState, snapshot: RaftSnapshot) -> None:
    """Install the snapshot. If the log already contains its last entry, just commit up to that entry (paper 7)."""
    meta = snapshot.meta
    if state.log.matches(meta.index, meta.term):
        membership.advance_commit_index(state, meta.index)
        return
    state.log.restore(meta)
    state.installed = snapshot
    state.delivered = meta.index
    if state.id in meta.membership.removed:
        membership.mark_self_removed(state)


def _send_snapshot_reply(
    state: RaftState, message: SnapshotChunk, next_chunk_number: int, *, gap: bool = False, installed: bool = False
) -> None:
    reply = SnapshotReply(message.sender, state.id, state.term, message.meta.index, next_chunk_number, gap, installed)
    if installed:
        state.send_after_persist(reply)
    else:
        state.send(reply)
