"""Provides a harness for a single Raft core: messages go in and out, and disk writes complete immediately or are held back.

Test names start with the section that states the rule under test. Sections 5.1 to 5.4 and figure 2 refer to the paper:
Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm (Extended Version)". All other numbers refer
to Ongaro's thesis, "Consensus: Bridging Theory and Practice".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from swarm.raft.bootstrap import bootstrap_cluster
from swarm.raft.config import Config
from swarm.raft.core import Raft
from swarm.raft.messages import (
    Append,
    AppendReply,
    Entry,
    EntryKind,
    HardState,
    HeartbeatReply,
    PreVoteReply,
    RaftMessage,
    Vote,
    VoteReply,
)
from swarm.raft.ready import RaftRole, Ready
from tests.raft.net import make_member

CONFIG = Config(election_ticks=10, heartbeat_ticks=2, retry_ticks=3)
M = TypeVar("M", bound=RaftMessage)


class Lab:
    """A harness for member 1 of a cluster of `size` members. The member starts in term 1 as a follower without a
    leader, and its random source always returns the lowest value.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        entries: Sequence[Entry] = (),
        term: int = 1,
        vote: int = 0,
        commit: int = 1,
        config: Config = CONFIG,
        raft_id: int = 1,
        is_recovering: bool = False,
        wary: bool = False,
    ) -> None:
        _, first = bootstrap_cluster([make_member(raft_id) for raft_id in range(1, size + 1)])
        self.draws: list[tuple[int, int]] = []
        self.raft = Raft(
            raft_id,
            random=self._draw,
            config=config,
            hard_state=HardState(term, vote, commit),
            entries=[*first, *entries],
            is_recovering=is_recovering,
            use_startup_guard=wary,
        )
        self.readies: list[Ready] = []
        self.disk_works = True
        self.committed: list[Entry] = []
        self.taken: list[Ready] = []
        """Every `Ready` that the core has produced."""

    def _draw(self, low: int, high: int) -> int:
        self.draws.append((low, high))
        return low

    def step(self, *messages: RaftMessage) -> list[RaftMessage]:
        """Deliver the messages, and return all messages sent as a result."""
        for message in messages:
            self.raft.step(message)
        return self.out()

    def out(self) -> list[RaftMessage]:
        """Return all outgoing messages. While the disk works, these include the messages that wait for a write."""
        sent: list[RaftMessage] = []
        while (ready := self.raft.ready()) is not None:
            self.taken.append(ready)
            sent += ready.messages
            self.committed += ready.committed
            if ready.committed:
                self.raft.mark_applied(ready.committed[-1].index)
            self.readies.append(ready)
            if self.disk_works:
                sent += self.flush()
        return sent

    def flush(self, count: int = 99) -> list[RaftMessage]:
        """Persist the oldest `count` writes, and return the messages that were waiting for them."""
        sent: list[RaftMessage] = []
        for ready in self.readies[:count]:
            self.raft.mark_persisted(ready)
            sent += ready.messages_after
        del self.readies[:count]
        return sent

    def tick(self, count: int = 1) -> list[RaftMessage]:
        sent: list[RaftMessage] = []
        for _ in range(count):
            self.raft.tick()
            sent += self.out()
        return sent

    @property
    def role(self) -> RaftRole:
        return self.raft.status.role

    @property
    def term(self) -> int:
        return self.raft.term

    def become_candidate(self) -> list[RaftMessage]:
        """Time out and win the pre-vote. Return the messages sent when the campaign starts."""
        self.tick(10)
        assert self.role is RaftRole.PRE_CANDIDATE
        sent: list[RaftMessage] = []
        for voter in sorted(self.raft.membership.voters - {1}):
            if self.role is RaftRole.PRE_CANDIDATE:
                sent += self.step(PreVoteReply(1, voter, self.term + 1, True))
        assert self.role is RaftRole.CANDIDATE
        return sent

    def become_leader(self) -> list[RaftMessage]:
        """Win an election, and return the first `Append` messages."""
        sent = self.become_candidate() if self.role is not RaftRole.LEADER else []
        for voter in sorted(self.raft.membership.voters - {1}):
            if self.role is RaftRole.CANDIDATE:
                sent += self.step(VoteReply(1, voter, self.term, True))
        assert self.role is RaftRole.LEADER
        return select_messages(sent, Append)

    def acknowledge(self, *members: int, index: int | None = None) -> list[RaftMessage]:
        """Acknowledge the log up to `index` (by default, all of it) on behalf of these members."""
        index = self.raft.last_index if index is None else index
        return self.step(*[AppendReply(1, raft_id, self.term, index) for raft_id in members])

    def beat_back(self, *members: int, round_: int = 0) -> list[RaftMessage]:
        """Reply to a heartbeat on behalf of these members."""
        return self.step(*[HeartbeatReply(1, raft_id, self.term, round_) for raft_id in members])

    def settle(self) -> None:
        """Commit the leader's entire log by acknowledging it from all voters."""
        self.acknowledge(*sorted(self.raft.membership.voters - {1}))
        assert self.raft.status.commit == self.raft.last_index


def select_messages(messages: Sequence[RaftMessage], cls: type[M]) -> list[M]:
    return [message for message in messages if isinstance(message, cls)]


def entry(index: int, term: int, data: bytes = b"x") -> Entry:
    return Entry(index, term, EntryKind.NORMAL, data)


def vote(sender: int, term: int, last_index: int = 1, last_term: int = 1, *, transfer: bool = False) -> Vote:
    return Vote(1, sender, term, last_index, last_term, transfer)


def append(sender: int, term: int, prev: int, prev_term: int, *entries: Entry, commit: int = 0) -> Append:
    return Append(1, sender, term, prev, prev_term, commit, entries)
