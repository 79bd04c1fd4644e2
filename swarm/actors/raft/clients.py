"""Requests that this node's actors made to the Raft member and that are not answered yet.

They are proposals, reads, leadership transfers and membership changes. A change of leader does not fail them at once:
proposals wait to learn whether they were committed, reads are sent again, and proposals made during a transfer wait for
its end. Each of these waits is bounded. Used only in the member's turns.
"""

from __future__ import annotations

from collections import deque

import trio

from swarm.actors.raft.messages import Propose
from swarm.actors.raft.waiting import WaitingProposals, WaitingReads, no_leader, refusal
from swarm.model.ids import RaftId
from swarm.raft.core import Raft
from swarm.raft.errors import RaftError
from swarm.raft.messages import MembershipChange
from swarm.raft.ready import Ready
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Later, Turn

READ_RETRY_S = 0.5
"""Seconds after which a read without an index is sent again: the request or its answer was lost."""
NO_LEADER_S = 5.0
"""Seconds that reads wait for a leader. An election takes a fraction of that."""
FATE_S = 5.0
"""Seconds that proposals wait, after leadership was lost, to learn from the next leader whether they were committed."""
HELD_MAX = 4096
"""Most proposals that may wait for a leadership transfer to end."""


class RaftClients:
    """The requests of one member. After each call, the member has to carry away what the core has ready."""

    def __init__(self, raft: Raft, raft_id: RaftId) -> None:
        self._raft = raft
        self._id = raft_id
        self.proposals = WaitingProposals()
        self._reads = WaitingReads()
        self._held: deque[tuple[Propose, Later[int]]] = deque()
        self._transfers: list[tuple[RaftId, Later[None]]] = []
        self._lost_at: float | None = None
        """When leadership was lost; None once no proposal waits for the outcome any longer."""

    @property
    def are_waiting(self) -> bool:
        """Whether `tick` may have something to do."""
        return self._lost_at is not None or bool(self._reads)

    # --- asking ----------------------------------------------------------------------------------------------------
    def propose(self, request: Propose, turn: Turn[int]) -> None:
        """Append to the log, or queue during a leadership transfer."""
        raft = self._raft
        if raft.transfer_target and (request.term is None or request.term == raft.term):
            if len(self._held) >= HELD_MAX:
                raise SwarmError(ErrorCode.UNAVAILABLE, "leadership is being handed over; try again")
            self._held.append((request, turn.defer()))
            return
        try:
            index = raft.propose(request.data, term=request.term)
        except RaftError as error:
            raise self._refusal(error) from error
        self.proposals.add(index, raft.term, turn.defer())

    def read(self, turn: Turn[int]) -> None:
        """Ask for a read index. It is requested again until it arrives, the caller gives up, or there has been no
        leader for `NO_LEADER_S`."""
        now = trio.current_time()
        self._send_read(self._reads.add(turn.defer(), now), now)

    def _send_read(self, context: int, now: float) -> None:
        try:
            self._raft.read_index(context)
        except RaftError:
            return
        self._reads.sent(context, now)

    def transfer(self, target: RaftId | None, turn: Turn[None]) -> None:
        """Start a leadership transfer. Returns at once if this member is the target and already leads."""
        if target == self._id and self._raft.is_leader:
            return
        try:
            chosen = self._raft.transfer(target)
        except RaftError as error:
            raise self._refusal(error) from error
        self._transfers.append((RaftId(chosen), turn.defer()))

    def change_membership(self, change: MembershipChange, turn: Turn[None]) -> None:
        """Append the membership change to the log."""
        try:
            index = self._raft.change_membership(change)
        except RaftError as error:
            raise self._refusal(error) from error
        self.proposals.add(index, self._raft.term, turn.defer(), with_index=False)

    def _refusal(self, error: RaftError) -> SwarmError:
        raft = self._raft
        leader = raft.membership.find(raft.leader) if raft.leader else None
        return refusal(error, leader.address if leader else "")

    # --- answering -------------------------------------------------------------------------------------------------
    def answer_reads(self, ready: Ready) -> None:
        """Answer reads whose index has arrived. Reads that lost their leader are sent again as soon as there is another
        one."""
        for state in ready.reads:
            self._reads.answer(state.context, state.index)
        for context in ready.reads_failed:
            self._reads.unsent(context)
        if ready.leadership is not None and self._raft.leader:
            now = trio.current_time()
            for context, read in self._reads.items():
                if read.sent_at is None:
                    self._send_read(context, now)

    def leadership_lost(self) -> None:
        """Note that this member no longer leads. Only the next leader's log shows whether its proposals were
        committed."""
        self._lost_at = trio.current_time()

    def tick(self) -> None:
        """Repeat reads that got no answer, and fail requests that waited too long."""
        now = trio.current_time()
        for context, read in self._reads.items():
            if now - read.asked_at >= NO_LEADER_S and not self._raft.leader:
                self._reads.fail(context, no_leader())
            elif read.sent_at is None or now - read.sent_at >= READ_RETRY_S:
                self._send_read(context, now)
        if self._lost_at is not None and now - self._lost_at >= FATE_S:
            self._lost_at = None
            self.proposals.give_up(but=self._raft.term if self._raft.is_leader else None)
            if not self._raft.leader:
                self._refuse_held()

    def _refuse_held(self) -> None:
        """Fail the proposals that waited for a transfer, now that there is no leader. They must not be proposed hours
        later."""
        held, self._held = self._held, deque()
        for _, later in held:
            later.fail(no_leader())

    def settle_handovers(self) -> None:
        """Answer transfers that are over, and propose what waited for them."""
        if not self._transfers and not self._held:
            return
        raft = self._raft
        if raft.transfer_target or (not raft.leader and not raft.is_leader):
            return
        done = not raft.is_leader
        waiting, self._transfers = self._transfers, []
        for target, asked in waiting:
            if done:
                asked.answer(None)
            else:
                text = f"member {target:x} did not take over leadership in time; this member continues to lead"
                asked.fail(SwarmError(ErrorCode.TIMEOUT, text))
        while self._held:
            request, later = self._held.popleft()
            try:
                index = raft.propose(request.data, term=request.term)
            except RaftError as error:
                later.fail(self._refusal(error))
            else:
                self.proposals.add(index, raft.term, later)
