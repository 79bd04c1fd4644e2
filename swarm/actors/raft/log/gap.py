"""Tracks the entries that this member's log has lost, until the leader has sent them again.

Once the log is complete, the disk is told that the gap is closed.
"""

from __future__ import annotations

import logging
from functools import partial

from swarm.actors.raft.peers import Host
from swarm.ports.storage.raft_log.store import Gap, LogStore, Recovered
from swarm.raft.core import Raft

log = logging.getLogger(__name__)

TEXTS = {
    Gap.POSSIBLE: "this manager's log may have lost writes that it had acknowledged",
    Gap.CERTAIN: "this manager's log has lost writes that it had acknowledged",
}


class RaftGap:
    """The gap of one member's log. Used only in the member's turns."""

    def __init__(self, raft: Raft, disk: LogStore, host: Host, recovered: Recovered) -> None:
        self._raft = raft
        self._disk = disk
        self._host = host
        self.kind = recovered.gap
        """NONE once the log is complete again."""
        self._differs_at = 0
        """The value that was logged last."""
        self._had = recovered.acknowledged
        """The last entry that the log is known to have had."""

    @property
    def problem(self) -> str:
        """Why this member does not fully take part, in words; empty when it does."""
        if self.kind:
            ends = f": it ends at entry {self._raft.last_index}, and had {self._had}"
            return TEXTS[self.kind] + (ends if self._had > self._raft.last_index else "")
        if self._raft.differs_at:
            return (
                f"this manager has committed entries that the leader does not have, from entry {self._raft.differs_at} on, and "
                "keeps them: other managers have lost writes, or continued without this one. To give these up, remove this "
                "node with `swarm node rm --force`, erase its state directory and join it again"
            )
        return ""

    def check(self) -> None:
        """Check whether the gap is closed, or whether the leader lacks entries that are committed here."""
        if self._raft.differs_at != self._differs_at:
            self._differs_at = self._raft.differs_at
            log.error("%s", self.problem or "the leader has all committed entries of this manager again")
        if self._raft.forgotten and self.kind is not Gap.CERTAIN:
            self.kind, self._had = Gap.CERTAIN, self._raft.forgotten
            log.error("%s, as the leader knows", self.problem)
            self._host.job(partial(self._disk.lacks, self._had), name="gap")
        if self.kind and self._raft.is_complete:
            self.kind = Gap.NONE
            self._host.job(self._disk.mended, name="gap")
