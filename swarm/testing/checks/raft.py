"""Checks Raft's safety properties: one leader per term, one vote per member and term, and no loss of committed entries.

Members are inspected after each turn, and the votes and acknowledgments in their messages are compared with their
disks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import trio
from attrs import define, field

from swarm.model.ids import NEVER
from swarm.raft.codec import decode, encode
from swarm.raft.messages import AppendReply, VoteReply
from swarm.testing.checks.commits import CommitRules
from swarm.testing.checks.members import MembershipRules
from swarm.testing.sim.machine import SimMachine

DURABLE_REPLY_KINDS = {encode(VoteReply(0, 0, 0, True))[1], encode(AppendReply(0, 0, 0, 0))[1]}
"""The kind bytes of the replies that promise durable state: votes and append acknowledgments. Other messages need not
be decoded.
"""


@define
class RaftRules:
    """Checks Raft's safety properties across all members of a cluster. The checks cover the time since the cluster was
    bootstrapped or last restored, and each one yields the violations that it finds.
    """

    terms_led: int = 0
    """The number of terms that had a leader."""
    led_since: dict[int, float] = field(factory=dict)
    """For each term, the time when its leader took over."""
    terms: dict[str, int] = field(factory=dict)
    """The current Raft term of each manager."""
    members: MembershipRules = field(factory=MembershipRules)
    majorities: CommitRules = field(factory=CommitRules)
    _leaders: dict[int, int] = field(factory=dict)
    """The leader of each term."""
    _leader_hosts: dict[int, SimMachine] = field(factory=dict, init=False)
    _commits: dict[str, int] = field(factory=dict)
    """The commit index of each incarnation of a member."""
    _committed: dict[int, int] = field(factory=dict)
    """For each term, the highest commit index that any member knew in that term."""
    _entry_terms: dict[int, int] = field(factory=dict)
    """For each commit index seen, the term of the entry at that index."""
    _votes: dict[tuple[int, int], int] = field(factory=dict)
    """For each (member, term), the candidate that the member voted for."""
    _disks: dict[int, SimMachine] = field(factory=dict)
    """For each member, the host that stores its log."""
    _acknowledged: dict[int, tuple[object, int, int]] = field(factory=dict)
    """For each member, its disk and the latest term and index that it acknowledged."""

    def read_leader_clock(self, term: int) -> float:
        """Return the wall clock's time on the host that leads or led this term, or NEVER if there is none."""
        return self._leader_hosts[term].clock.now() if term in self._leader_hosts else NEVER

    def check_turn(self, machine: SimMachine, run: str, core: Any) -> Iterator[str]:
        """Yield the violations found in a member after its turn. `run` identifies this incarnation of the member."""
        host, state = machine.name, core._state
        self.terms[host] = core.term
        if state.id not in self._disks:
            # This host's previous member lost its log, but its earlier messages may still be in transit.
            self._disks = {member_id: its for member_id, its in self._disks.items() if its is not machine}
            self._disks[state.id] = machine
        if core.is_leader and self._leaders.get(core.term) != state.id:
            if core.term in self._leaders:
                first = self._leaders[core.term]
                yield f"two leaders in term {core.term}: {first:x} and {state.id:x} ({host})"
            self._leaders[core.term] = state.id
            self._leader_hosts[core.term] = machine
            self.led_since[core.term] = trio.current_time()
            self.terms_led += 1
            # Delayed votes can elect a leader for a past term. It may lack entries of later terms.
            committed = max((index for term, index in self._committed.items() if term < core.term), default=0)
            if state.log.last_index < committed:
                yield (
                    f"{host} leads term {core.term} with a log that ends at index {state.log.last_index}, "
                    f"but index {committed} was committed in an earlier term"
                )
        earlier = 0
        if core.is_leader and state.read_rounds:
            earlier = max((index for term, index in self._committed.items() if term < core.term), default=0)
        objection = self.members.find_violation(run, core) or self.majorities.find_violation(
            run, core, self._disks, earlier
        )
        if objection:
            yield f"{host} {objection}"
        commit = state.log.commit
        before = self._commits.get(run)
        if commit == before:
            return
        if before is None:
            # The first turn of this incarnation: check what survived the restart.
            yield from self._check_restart(machine, state)
        elif commit < before:
            yield f"{host}: the commit index went back from {before} to {commit}"
        self._commits[run] = commit
        self._committed[core.term] = max(self._committed.get(core.term, 0), commit)
        term = state.log.term_at(commit)
        if term is not None and self._entry_terms.setdefault(commit, term) != term:
            yield (
                f"{host} committed entry {commit} with term {term}, but another member committed it with term "
                f"{self._entry_terms[commit]}"
            )

    def _check_restart(self, machine: SimMachine, state: Any) -> Iterator[str]:
        """Check that a restarted member still has every committed entry that it acknowledged.

        A member that is recovering its log is exempt, because it does not participate in Raft yet. Only entries that
        were committed in the term of the member's acknowledgment or earlier are checked, because a later leader may
        have temporarily replaced the other entries.
        """
        disk, term, index = self._acknowledged.get(state.id, (None, 0, 0))
        committed = max((commit for led, commit in self._committed.items() if led <= term), default=0)
        if disk is machine.log and state.log.last_index < min(index, committed) and not state.is_recovering:
            yield (
                f"{machine.name} restarted with a log that ends at index {state.log.last_index}, "
                f"but it had acknowledged index {index}, and index {committed} was committed"
            )

    def messages(self, payload: Iterable[bytes], to: int) -> Iterator[str]:
        """Yield the violations in the votes and acknowledgments that a member sends to member `to`.

        A member may vote once per term, and must have persisted each vote and each entry that it acknowledges.
        """
        for data in payload:
            if data[1] not in DURABLE_REPLY_KINDS:
                continue
            message = decode(data)
            machine = self._disks.get(message.sender)
            if machine is None or not isinstance(message, VoteReply | AppendReply):
                continue
            disk = machine.log
            if disk.is_erased:
                continue  # the member has been demoted in the meantime
            if isinstance(message, VoteReply):
                if not message.granted:
                    continue
                first_vote = self._votes.setdefault((message.sender, message.term), to)
                if first_vote != to:
                    yield f"{machine.name} voted for both {first_vote:x} and {to:x} in term {message.term}"
                if disk.hard_state.term < message.term or (
                    disk.hard_state.term == message.term and disk.hard_state.vote != to
                ):
                    yield (
                        f"{machine.name} voted in term {message.term} without persisting the vote: its disk has "
                        f"{disk.hard_state}"
                    )
            elif not message.rejected:
                _, term, index = self._acknowledged.get(message.sender, (None, 0, 0))
                self._acknowledged[message.sender] = (disk, *max((term, index), (message.term, message.index)))
                if disk.hard_state.term != message.term:
                    continue
                last = disk.entries[-1].index if disk.entries else 0
                last = max(last, disk.snapshot.meta.index if disk.snapshot is not None else 0)
                if last < message.index:
                    yield (
                        f"{machine.name} acknowledged entry {message.index}, but the log on its disk ends at index "
                        f"{last}"
                    )
