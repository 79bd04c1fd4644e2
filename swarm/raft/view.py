"""Exposes a Raft member's state through read-only properties.

`Raft` in `core.py` adds the inputs and outputs.
"""

from __future__ import annotations

from swarm.raft.messages import Index, RaftId, RaftMembership, Term
from swarm.raft.ready import ProgressView, RaftRole, RaftStatus
from swarm.raft.rules import replication
from swarm.raft.state import RaftState


class RaftView:
    """The read-only interface of `Raft`."""

    _state: RaftState

    @property
    def tick_batch_max(self) -> int:
        """The maximum number of ticks that the caller may deliver at once.

        The limit is one heartbeat interval, so that a stall of this process is not mistaken for an unresponsive leader.
        The limit is higher if there are no other members.
        """
        state = self._state
        is_alone = len(state.log.membership.members) < 2
        return state.config.election_ticks if is_alone else state.config.heartbeat_ticks

    @property
    def ticks_until_due(self) -> int:
        """The number of ticks (at least 1) until `tick` must be called again. Earlier ticks would have no effect.

        The caller may deliver that many ticks at once, but must deliver all elapsed ticks before any other input. The
        member also wakes two heartbeat intervals before a timeout expires, in case the process itself was stalled.
        """
        state, most = self._state, self.tick_batch_max
        if state.removed or state.is_recovering:
            return most
        due = (
            replication.compute_ticks_until_due(state)
            if state.role is RaftRole.LEADER
            else state.timeout - state.elapsed
        )
        return max(1, min(due, most), due - 2 * most)

    @property
    def status(self) -> RaftStatus:
        """The member's current status."""
        state, log = self._state, self._state.log
        return RaftStatus(
            raft_id=state.id,
            role=state.role,
            term=state.term,
            leader=state.leader,
            commit=log.commit,
            applied=state.applied,
            persisted=log.persisted,
            first_index=log.first_index,
            last_index=log.last_index,
            last_term=log.last_term,
            log_bytes=log.size_bytes,
            membership=log.membership,
            progress={
                raft_id: ProgressView(
                    progress.match,
                    progress.next,
                    progress.state,
                    raft_id == state.id or progress.active or progress.was_active,
                    progress.differs_at,
                )
                for raft_id, progress in sorted(state.progress.items())
            },
            transfer_target=state.transfer_target,
            is_changing=log.membership_index > log.commit,
        )

    @property
    def first_index(self) -> Index:
        """The index of the first entry that has not been compacted."""
        return self._state.log.first_index

    @property
    def last_index(self) -> Index:
        return self._state.log.last_index

    @property
    def delivered(self) -> Index:
        """The highest index that has been delivered in `Ready.committed` or replaced by a snapshot."""
        return self._state.delivered

    @property
    def snapshot_index(self) -> Index:
        """The index of the latest durable snapshot."""
        return self._state.log.snapshot.index

    @property
    def log_bytes(self) -> int:
        """The total data size of the in-memory log."""
        return self._state.log.size_bytes

    @property
    def snapshots_in_transfer(self) -> frozenset[Index]:
        """The indexes of the snapshots that the leader is currently sending to members."""
        transfers = (progress.transfer for progress in self._state.progress.values())
        return frozenset(transfer.meta.index for transfer in transfers if transfer is not None)

    @property
    def term(self) -> Term:
        return self._state.term

    @property
    def uncommitted(self) -> int:
        """The number of entries in this member's log that are not yet known to be committed."""
        return self._state.log.last_index - self._state.log.commit

    @property
    def is_leader(self) -> bool:
        """True if this member believes that it is the leader."""
        return self._state.role is RaftRole.LEADER

    @property
    def leader(self) -> RaftId:
        """The ID of the current term's leader, or 0 if it is unknown."""
        return self._state.leader

    @property
    def membership(self) -> RaftMembership:
        """The current membership."""
        return self._state.log.membership

    @property
    def transfer_target(self) -> RaftId:
        """The target of the leadership transfer in progress, or 0 if there is none."""
        return self._state.transfer_target

    @property
    def is_recovering(self) -> bool:
        """True if this member is recovering from possible data loss. It does not participate in the cluster until
        `finish_recovery` is called.
        """
        return self._state.is_recovering

    @property
    def forgotten(self) -> Index:
        """The index of a committed entry that this member once acknowledged to the leader but no longer has, or 0 if
        there is none.
        """
        return self._state.forgotten

    @property
    def is_fully_recovered(self) -> bool:
        """True if all entries required by `finish_recovery` are durable on this member, along with the current term and
        vote.
        """
        state, log = self._state, self._state.log
        return (
            not state.is_recovering
            and state.is_vote_durable
            and (log.term_at(log.persisted) or 0, log.persisted) >= state.required_last_entry
        )

    @property
    def differs_at(self) -> Index:
        """The index of the first locally committed entry that the leader is known to lack, or 0 if there is none."""
        return self._state.differs_at

    @property
    def is_removed(self) -> bool:
        return self._state.removed

    @property
    def term_start_index(self) -> Index:
        """The index of the first entry of the leader's term. Once the leader has applied this entry, it has also
        applied every entry that was committed in earlier terms.
        """
        return self._state.first_own

    @property
    def has_committed_in_term(self) -> bool:
        """True if this member is the leader and has committed an entry in its own term. Committing such an entry also
        commits all entries from earlier terms.
        """
        return self._state.role is RaftRole.LEADER and self._state.has_committed_in_term
