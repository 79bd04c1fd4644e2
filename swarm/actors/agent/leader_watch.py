"""Finds out whether this node can reach a leader that has a quorum and can commit.

An open session does not prove it: a node notices a lost leader only after a heartbeat has failed, and a leader notices
a lost quorum only after an election timeout. A lease request does, because the leader answers it only after a round
trip to a majority. That round trip writes nothing, so the node then sends an empty status report, which the leader
answers only after a commit.
"""

from __future__ import annotations

import trio

from swarm.actors.agent.session import SessionUp
from swarm.runtime import SwarmError
from swarm.wire.messages.dispatcher import ReportStatus
from swarm.wire.messages.usage import RenewLease

LEADERLESS_AFTER_S = 10.0
"""Seconds without a leader before the node acts by itself. An ordinary election is over by then."""
REQUEST_TIMEOUT_S = 5.0
RETRY_DELAY_S = 0.5


class LeaderWatch:
    """The agent's knowledge of whether there is a leader. The agent updates it, and supervisors wait on it."""

    def __init__(self) -> None:
        self.is_rejected = False
        """Whether the managers refuse this node, which must then do nothing by itself."""
        self._session: SessionUp | None = None
        self._lost_at: float | None = None
        """The Trio time at which the last session ended, or None if there is a session or has never been one."""

    def set_session(self, session: SessionUp | None) -> None:
        """Record that a session has begun, or with None that it has ended."""
        if session is not None:
            self._lost_at = None
        elif self._lost_at is None:
            self._lost_at = trio.current_time()
        self._session = session

    async def wait_for_leader(self, timeout_s: float) -> bool:
        """Return True as soon as a leader answers or rejects the node. Return False after `timeout_s`, but not before the
        leader has been missing for `LEADERLESS_AFTER_S`.
        """
        now = trio.current_time()
        missing_since = now if self._lost_at is None else self._lost_at
        with trio.move_on_at(max(now + timeout_s, missing_since + LEADERLESS_AFTER_S)):
            while not self.is_rejected and not await self._does_leader_answer():  # noqa: ASYNC110 - each try is a request
                await trio.sleep(RETRY_DELAY_S)
            return True
        return self.is_rejected

    async def _does_leader_answer(self) -> bool:
        if (session := self._session) is None:
            return False
        try:
            await session.dispatcher.ask(RenewLease(session.session_id), timeout_s=REQUEST_TIMEOUT_S)
            await session.dispatcher.ask(ReportStatus(session.session_id, ()), timeout_s=REQUEST_TIMEOUT_S)
        except SwarmError:
            return False
        return True
