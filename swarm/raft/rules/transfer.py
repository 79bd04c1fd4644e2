"""Implements leadership transfer (thesis 3.10): stop accepting proposals, bring the target up to date, then tell it to
campaign.

A transfer is aborted after one election timeout, which limits the cost of a failed target.
"""

from __future__ import annotations

from swarm.raft.errors import NotLeader, NoTransferTarget
from swarm.raft.messages import NO_MEMBER, RaftId, TimeoutNow
from swarm.raft.progress import ProgressState
from swarm.raft.ready import RaftRole
from swarm.raft.state import RaftState


def start_leadership_transfer(state: RaftState, target: RaftId | None) -> RaftId:
    """Start a leadership transfer and return the target. If `target` is None, choose the live voter with the longest
    log. Raises `NotLeader` or `NoTransferTarget`.

    A call with a different target replaces the transfer in progress. A call with the same target has no effect.
    """
    if state.role is not RaftRole.LEADER:
        raise NotLeader(state.leader)
    chosen = _choose_target(state, target)
    if chosen == state.transfer_target:
        return chosen
    state.transfer_target = chosen
    state.transfer_elapsed = 0
    maybe_send_timeout_now(state, chosen)
    return chosen


def _choose_target(state: RaftState, target: RaftId | None) -> RaftId:
    if target is not None:
        if target not in state.other_voters:
            raise NoTransferTarget(f"transfer target {target:x} must be a voter of this cluster other than the leader")
        return target
    live = state.active_other_voters
    if not live:
        raise NoTransferTarget("no other voter is responding")
    usable = [raft_id for raft_id in live if state.progress[raft_id].state is ProgressState.REPLICATE] or live
    return max(usable, key=lambda raft_id: (state.progress[raft_id].match, -raft_id))


def maybe_send_timeout_now(state: RaftState, raft_id: RaftId) -> None:
    """Tell the transfer target to campaign if it has every entry and can therefore win."""
    if raft_id == state.transfer_target and state.progress[raft_id].match == state.log.last_index:
        state.send(TimeoutNow(raft_id, state.id, state.term))


def tick_transfer_timeout(state: RaftState) -> None:
    """Abort the transfer after an election timeout, so that proposals are accepted again."""
    if state.transfer_target == NO_MEMBER:
        return
    state.transfer_elapsed += 1
    if state.transfer_elapsed >= state.config.election_ticks or state.transfer_target not in state.progress:
        state.transfer_target = NO_MEMBER
