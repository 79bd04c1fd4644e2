"""Maps each role and message type to its handler, for messages of the current term.

The table is exhaustive, so that no message is ignored by accident.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from swarm.raft.errors import InvariantBroken
from swarm.raft.messages import (
    Append,
    AppendReply,
    Commit,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    RaftMessage,
    ReadReply,
    ReadRequest,
    Removed,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from swarm.raft.ready import RaftRole
from swarm.raft.rules import election, membership, read_index, replication, snapshot
from swarm.raft.state import RaftState

RaftMessageHandler = Callable[[RaftState, Any], None]


def _ignore_stale_message(state: RaftState, message: RaftMessage) -> None:
    """Ignore a late reply, or a message that was meant for this member's previous role."""


def _fail_on_second_leader(state: RaftState, message: RaftMessage) -> None:
    raise InvariantBroken(
        f"members {message.sender:x} and {state.id:x} both claim to be the leader in term {state.term}"
    )


_COMMON_HANDLERS: dict[type[RaftMessage], RaftMessageHandler] = {
    PreVote: election.on_pre_vote,
    Vote: election.on_vote,
    Removed: membership.on_removed,
}
_FOLLOWER_HANDLERS: dict[type[RaftMessage], RaftMessageHandler] = {
    Append: replication.on_append,
    Heartbeat: replication.on_heartbeat,
    Commit: replication.on_commit,
    SnapshotChunk: snapshot.handle_snapshot_chunk,
    TimeoutNow: election.on_timeout_now,
    ReadReply: read_index.handle_read_reply,
}
LEADER_HANDLERS: dict[type[RaftMessage], RaftMessageHandler] = {
    AppendReply: replication.on_append_reply,
    HeartbeatReply: replication.on_heartbeat_reply,
    SnapshotReply: snapshot.handle_snapshot_reply,
    ReadRequest: read_index.handle_read_request,
}
_IGNORED_LEADER_HANDLERS: dict[type[RaftMessage], RaftMessageHandler] = dict.fromkeys(
    LEADER_HANDLERS, _ignore_stale_message
)

HANDLERS_BY_ROLE: dict[RaftRole, dict[type[RaftMessage], RaftMessageHandler]] = {
    RaftRole.FOLLOWER: {
        **_COMMON_HANDLERS,
        **_FOLLOWER_HANDLERS,
        **_IGNORED_LEADER_HANDLERS,
        PreVoteReply: _ignore_stale_message,
        VoteReply: _ignore_stale_message,
    },
    RaftRole.PRE_CANDIDATE: {
        **_COMMON_HANDLERS,
        **_FOLLOWER_HANDLERS,
        **_IGNORED_LEADER_HANDLERS,
        PreVoteReply: election.on_pre_vote_reply,
        VoteReply: _ignore_stale_message,
    },
    RaftRole.CANDIDATE: {
        **_COMMON_HANDLERS,
        **_FOLLOWER_HANDLERS,
        **_IGNORED_LEADER_HANDLERS,
        PreVoteReply: _ignore_stale_message,
        VoteReply: election.on_vote_reply,
    },
    RaftRole.LEADER: {
        **_COMMON_HANDLERS,
        **dict.fromkeys(_FOLLOWER_HANDLERS, _fail_on_second_leader),
        **LEADER_HANDLERS,
        ReadReply: _ignore_stale_message,
        PreVoteReply: _ignore_stale_message,
        VoteReply: _ignore_stale_message,
    },
}
"""The handlers for messages of the current term, by role and message type. Every role covers every message type."""
