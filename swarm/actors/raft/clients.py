"""Tracks the pending requests that local actors have made to the Raft member.

These are proposals, reads, leadership transfers and membership changes. A leader change does not fail them immediately:
proposals wait to learn whether they were committed, reads are retried, and proposals made during a transfer wait for it
to finish. All of these waits are bounded. Use this module only from the member's turns.
"""

from __future__ import annotations

from collections import deque

import trio

from swarm.actors.raft.messages import Propose
from swarm.actors.raft.waiting import PendingProposals, PendingReads, make_no_leader_error, to_swarm_error
from swarm.model.ids import RaftId
from swarm.raft.core import Raft
from swarm.raft.errors import RaftError
from swarm.raft.messages import MembershipChange
from swarm.raft.ready import Ready
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Later, Turn

READ_RETRY_INTERVAL_S = 0.5
"""Seconds after which an unanswered read is resent, on the assumption that the request or its reply was lost."""
NO_LEADER_TIMEOUT_S = 5.0
"""Seconds that a read waits for a leader. An election takes only a fraction of this."""
PROPOSAL_OUTCOME_TIMEOUT_S = 5.0
"""Seconds that proposals wait, after leadership is lost, to learn from the next leader whether they were committed."""
HELD_PROPOSALS_MAX = 4096
"""The maximum number of proposals that may wait for a leadership transfer to finish."""


class RaftClients:
    """The pending client requests of one Raft member. After each call, the member must process the core's ready output."""

    def __init__(self, raft: Raft, raft_id: RaftId) -> None:
        self._raft = raft
        self._id = raft_id
        self.proposals = PendingProposals()
        self._reads = PendingReads()
        self._held_proposals: deque[tuple[Propose, Later[int]]] = deque()
        self._transfers: list[tuple[RaftId, Later[None]]] = []
        self._leadership_lost_at: float | None = None
        """The time at which this member lost leadership, or None if no proposals are still waiting to learn their outcome."""

    @property
    def needs_tick(self) -> bool:
        """True if `tick` may have work to do."""
        return self._leadership_lost_at is not None or bool(self._reads)

    # --- requests --------------------------------------------------------------------------------------------------
    def propose(self, request: Propose, turn: Turn[int]) -> None:
        """Append a proposal to the log, or hold it while a leadership transfer is in progress."""
        raft = self._raft
        if raft.transfer_target and (request.term is None or request.term == raft.term):
            if len(self._held_proposals) >= HELD_PROPOSALS_MAX:
                raise SwarmError(ErrorCode.UNAVAILABLE, "leadership is being transferred; try again")
            self._held_proposals.append((request, turn.defer()))
            return
        try:
            index = raft.propose(request.data, term=request.term)
        except RaftError as error:
            raise self._convert_error(error) from error
        self.proposals.add(index, raft.term, turn.defer())

    def request_read_index(self, turn: Turn[int]) -> None:
        """Request a read index. Retry until it arrives, the caller cancels, or there has been no leader for
        `NO_LEADER_TIMEOUT_S`.
        """
        now = trio.current_time()
        self._send_read_index_request(self._reads.add(turn.defer(), now), now)

    def _send_read_index_request(self, context: int, now: float) -> None:
        try:
            self._raft.read_index(context)
        except RaftError:
            # The read stays marked as unsent, so `tick` retries it.
            return
        self._reads.mark_sent(context, now)

    def transfer_leadership(self, target: RaftId | None, turn: Turn[None]) -> None:
        """Start a leadership transfer. Do nothing if this member is the target and is already the leader."""
        if target == self._id and self._raft.is_leader:
            return
        try:
            chosen = self._raft.transfer_leadership(target)
        except RaftError as error:
            raise self._convert_error(error) from error
        self._transfers.append((RaftId(chosen), turn.defer()))

    def change_membership(self, change: MembershipChange, turn: Turn[None]) -> None:
        """Append the membership change to the log."""
        try:
            index = self._raft.change_membership(change)
        except RaftError as error:
            raise self._convert_error(error) from error
        self.proposals.add(index, self._raft.term, turn.defer(), with_index=False)

    def _convert_error(self, error: RaftError) -> SwarmError:
        raft = self._raft
        leader = raft.membership.find(raft.leader) if raft.leader else None
        return to_swarm_error(error, leader.address if leader else "")

    # --- replies ---------------------------------------------------------------------------------------------------
    def complete_reads(self, ready: Ready) -> None:
        """Reply to the read requests whose read index has arrived. Reads that were interrupted by a leader change are
        resent as soon as there is a new leader.
        """
        for state in ready.reads:
            self._reads.answer(state.context, state.index)
        for context in ready.reads_failed:
            self._reads.mark_unsent(context)
        if ready.leadership is not None and self._raft.leader:
            now = trio.current_time()
            for context, read in self._reads.items():
                if read.sent_at is None:
                    self._send_read_index_request(context, now)

    def on_leadership_lost(self) -> None:
        """Record that this member is no longer the leader. Only the next leader's log can show whether this member's
        pending proposals were committed.
        """
        self._leadership_lost_at = trio.current_time()

    def tick(self) -> None:
        """Retry unanswered reads, and fail requests that have waited too long."""
        now = trio.current_time()
        for context, read in self._reads.items():
            if now - read.asked_at >= NO_LEADER_TIMEOUT_S and not self._raft.leader:
                self._reads.fail(context, make_no_leader_error())
            elif read.sent_at is None or now - read.sent_at >= READ_RETRY_INTERVAL_S:
                self._send_read_index_request(context, now)
        if self._leadership_lost_at is not None and now - self._leadership_lost_at >= PROPOSAL_OUTCOME_TIMEOUT_S:
            self._leadership_lost_at = None
            # If this member was reelected in the meantime, keep the proposals of its new term.
            self.proposals.fail_as_unknown(except_term=self._raft.term if self._raft.is_leader else None)
            if not self._raft.leader:
                self._reject_held_proposals()

    def _reject_held_proposals(self) -> None:
        """Fail the proposals that were held back during a leadership transfer, because there is now no leader. If they
        were kept, they might be proposed hours later.
        """
        proposals, self._held_proposals = self._held_proposals, deque()
        for _, later in proposals:
            later.fail(make_no_leader_error())

    def complete_transfers(self) -> None:
        """Reply to finished leadership transfers, and submit the proposals that were held for them."""
        if not self._transfers and not self._held_proposals:
            return
        raft = self._raft
        # The outcome is unknown while the transfer is in progress or no leader has been elected.
        if raft.transfer_target or (not raft.leader and not raft.is_leader):
            return
        done = not raft.is_leader
        waiting, self._transfers = self._transfers, []
        for target, deferred_reply in waiting:
            if done:
                deferred_reply.answer(None)
            else:
                text = f"member {target:x} did not take over leadership in time; this member is still the leader"
                deferred_reply.fail(SwarmError(ErrorCode.TIMEOUT, text))
        while self._held_proposals:
            request, later = self._held_proposals.popleft()
            try:
                index = raft.propose(request.data, term=request.term)
            except RaftError as error:
                later.fail(self._convert_error(error))
            else:
                self.proposals.add(index, raft.term, later)
