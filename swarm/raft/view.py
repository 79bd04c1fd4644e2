"""What a member of the consensus shows of itself. Reading never changes anything.

`Raft` in `core.py` adds the inputs and outputs.
"""

from __future__ import annotations

from swarm.raft.messages import Index, RaftId, RaftMembership, Term
from swarm.raft.ready import ProgressView, RaftRole, RaftStatus
from swarm.raft.rules import replication
from swarm.raft.state import State


class RaftView:
    """The readable side of `Raft`."""

    _state: State

    @property
    def ticks_at_once(self) -> int:
        """Ticks that may pass at once: one heartbeat interval, so that a local stall does not look like a silent
        leader.

        More are allowed when there is no other member.
        """
        state = self._state
        is_alone = len(state.log.membership.members) < 2
        return state.config.election_ticks if is_alone else state.config.heartbeat_ticks

    @property
    def due_in(self) -> int:
        """Ticks until the caller has to call `tick` again, at least 1. No tick before that changes anything.

        A caller may let that many pass at once. Before it passes in anything else, it has to let those pass that have
        gone by. The member also wakes two heartbeats before a silence counts, since the process itself may have been
        stalled.
        """
        state, most = self._state, self.ticks_at_once
        if state.removed or state.is_recovering:
            return most
        due = replication.due_in(state) if state.role is RaftRole.LEADER else state.timeout - state.elapsed
        return max(1, min(due, most), due - 2 * most)

    @property
    def status(self) -> RaftStatus:
        """The member's present state."""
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
                    found.match,
                    found.next,
                    found.state,
                    raft_id == state.id or found.active or found.was_active,
                    found.differs_at,
                )
                for raft_id, found in sorted(state.progress.items())
            },
            transfer_target=state.transfer_target,
            is_changing=log.membership_index > log.commit,
        )

    @property
    def first_index(self) -> Index:
        """The first entry that is not compacted."""
        return self._state.log.first_index

    @property
    def last_index(self) -> Index:
        return self._state.log.last_index

    @property
    def delivered(self) -> Index:
        """The index up to which entries were passed on in `Ready.committed`, or replaced by a snapshot."""
        return self._state.delivered

    @property
    def snapshot_index(self) -> Index:
        """The index of the newest durable snapshot."""
        return self._state.log.snapshot.index

    @property
    def log_bytes(self) -> int:
        """Bytes of data in the part of the log that is in memory."""
        return self._state.log.size_bytes

    @property
    def sending(self) -> frozenset[Index]:
        """Leader: indexes of the snapshots that are being sent to members."""
        transfers = (progress.transfer for progress in self._state.progress.values())
        return frozenset(transfer.meta.index for transfer in transfers if transfer is not None)

    @property
    def term(self) -> Term:
        return self._state.term

    @property
    def uncommitted(self) -> int:
        """Number of entries that are not committed, as far as this member knows."""
        return self._state.log.last_index - self._state.log.commit

    @property
    def is_leader(self) -> bool:
        """Whether this member leads, as far as it knows."""
        return self._state.role is RaftRole.LEADER

    @property
    def leader(self) -> RaftId:
        """The leader of the present term; 0 when none is known."""
        return self._state.leader

    @property
    def membership(self) -> RaftMembership:
        """The membership in force."""
        return self._state.log.membership

    @property
    def transfer_target(self) -> RaftId:
        """The member to which leadership is being handed; 0 for none."""
        return self._state.transfer_target

    @property
    def is_recovering(self) -> bool:
        """Whether this member takes no part until `take_part`."""
        return self._state.is_recovering

    @property
    def forgotten(self) -> Index:
        """A committed entry that the leader says this member had acknowledged, and that it lacks; 0 for none."""
        return self._state.forgotten

    @property
    def is_complete(self) -> bool:
        """Whether everything that `take_part` asked for is durable here, with the present term and vote."""
        state, log = self._state, self._state.log
        return (
            not state.is_recovering
            and state.is_vote_durable
            and (log.term_at(log.persisted) or 0, log.persisted) >= state.required_last_entry
        )

    @property
    def differs_at(self) -> Index:
        """The first committed entry here that the leader is known to lack; 0 when there is none."""
        return self._state.differs_at

    @property
    def is_removed(self) -> bool:
        return self._state.removed

    @property
    def first_own_index(self) -> Index:
        """Leader: the first entry of its term. Once that is applied, the member knows everything that earlier terms
        committed."""
        return self._state.first_own

    @property
    def is_settled(self) -> bool:
        """Whether this member leads and has committed an entry of its own term. Then it knows everything that earlier
        terms left."""
        return self._state.role is RaftRole.LEADER and self._state.is_settled
