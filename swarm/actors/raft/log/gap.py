"""Tracks entries that this member's log has lost until the leader has resent them.

Once the log is complete again, the log store is told that the gap is closed.
"""

from __future__ import annotations

import logging
from functools import partial

from swarm.actors.raft.peers import OwningActor
from swarm.ports.storage.raft_log.store import LogGap, LogStore, RecoveredLog
from swarm.raft.core import Raft

log = logging.getLogger(__name__)

LOG_GAP_MESSAGES = {
    LogGap.POSSIBLE: "this manager's log may have lost writes that it had acknowledged",
    LogGap.CERTAIN: "this manager's log has lost writes that it had acknowledged",
}


class RaftLogGapTracker:
    """The tracker of lost entries in one member's log. Use it only from the member's turns."""

    def __init__(self, raft: Raft, disk: LogStore, owner: OwningActor, recovered: RecoveredLog) -> None:
        self._raft = raft
        self._disk = disk
        self._host = owner
        self.kind = recovered.gap
        """Whether entries were possibly or certainly lost. NONE once the log is complete again."""
        self._differs_at = 0
        """The most recently logged value of `differs_at`, which is the index of the first locally committed entry that
        the leader lacks.
        """
        self._last_acknowledged = recovered.acknowledged
        """The last index that the log is known to have contained."""

    @property
    def problem(self) -> str:
        """A message that explains why this member is not fully participating, or an empty string if it is."""
        if self.kind:
            ends = (
                f": the log ends at entry {self._raft.last_index}, but entry {self._last_acknowledged} was acknowledged"
            )
            return LOG_GAP_MESSAGES[self.kind] + (ends if self._last_acknowledged > self._raft.last_index else "")
        if self._raft.differs_at:
            return (
                "this manager has committed entries that the leader does not have, starting at index "
                f"{self._raft.differs_at}. The other managers either lost writes or continued without this manager. "
                "The entries are kept. To discard them, remove this node with `swarm node rm --force`, erase its "
                "state directory and join it again"
            )
        return ""

    def check(self) -> None:
        """Update the record of lost log entries. Also log a message when the leader is found to lack entries that this
        member has committed, and when that condition ends.
        """
        if self._raft.differs_at != self._differs_at:
            self._differs_at = self._raft.differs_at
            log.error("%s", self.problem or "the leader now has all of this manager's committed entries")
        # A heartbeat revealed that this log is missing entries that it had acknowledged.
        if self._raft.forgotten and self.kind is not LogGap.CERTAIN:
            self.kind, self._last_acknowledged = LogGap.CERTAIN, self._raft.forgotten
            log.error("%s (reported by the leader)", self.problem)
            self._host.job(partial(self._disk.record_lost_entries, self._last_acknowledged), name="gap")
        if self.kind and self._raft.is_fully_recovered:
            self.kind = LogGap.NONE
            self._host.job(self._disk.clear_gap, name="gap")
