"""Planted bugs in Raft and in the store: lost promises, commits without a majority, reads that are old. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.actors.agent.reporter as reporter
import swarm.actors.control.requests as control_requests
import swarm.actors.dispatcher.dispatcher as dispatcher
import swarm.actors.store.snapshots as store_snapshots
import swarm.actors.store.store as store_actor
import swarm.model.store.store as model_store
from swarm.model.states import TaskState
from swarm.model.store.task_changes import advanced
from swarm.model.store.validator import Judge
from swarm.raft import core, log
from swarm.raft.messages import Heartbeat, Vote, VoteReply
from swarm.raft.ready import RaftRole
from swarm.raft.rules import election, quorum, read_index, replication
from swarm.testing.checks.checkers import NUMBER_BYTES
from swarm.testing.doubles.memory_log import MemoryLogStore

Patch = tuple[Any, Any, Any]


# --- Raft --------------------------------------------------------------------------------------------------------------
def vote_not_persisted() -> list[Patch]:
    """A restarted member has forgotten whom it voted for."""
    put = MemoryLogStore._put

    def forgetful(self: MemoryLogStore, batch: Any) -> None:
        if batch.hard_state is not None:
            batch = evolve(batch, hard_state=evolve(batch.hard_state, vote=0))
        put(self, batch)

    return [(MemoryLogStore, "_put", forgetful)]


def term_not_persisted() -> list[Patch]:
    """A restarted member is back in its first term."""
    put = MemoryLogStore._put
    return [(MemoryLogStore, "_put", lambda self, batch: put(self, evolve(batch, hard_state=None)))]


def log_not_flushed() -> list[Patch]:
    """The disk says "written" and loses the last writes with the power."""
    put, crash = MemoryLogStore._put, MemoryLogStore.crash

    def lazily(self: Any, batch: Any) -> None:
        self.__dict__.setdefault("before", []).append((self.hard_state, list(self.entries), self.snapshot))
        del self.before[:-8]
        put(self, batch)

    def losing(self: Any, *, keep: bool = False) -> None:
        crash(self, keep=False)
        if self.__dict__.get("before"):
            self.hard_state, self.entries, self.snapshot = self.before[0]
            self.before.clear()

    return [(MemoryLogStore, "_put", lazily), (MemoryLogStore, "crash", losing)]


def votes_twice() -> list[Patch]:
    """A member gives its vote to everybody who asks in a term."""

    def on_vote(state: Any, message: Vote) -> None:
        granted = state.log.is_up_to_date(message.last_index, message.last_term)
        state.vote = message.sender if granted else state.vote
        state.send_after(VoteReply(message.sender, state.id, state.term, granted))

    return [(core.TABLE[role], Vote, on_vote) for role in RaftRole] + [(election, "is_protected", lambda state: False)]


def votes_for_old_logs() -> list[Patch]:
    """A candidate whose log is behind gets votes."""
    return [(log.Log, "is_up_to_date", lambda self, last_index, last_term: True)]


def commits_without_majority() -> list[Patch]:
    """The leader commits what one member holds."""

    def advance(state: Any) -> None:
        reached = max(state.progress[voter].match for voter in state.voters)
        if reached > state.log.commit and state.log.term_at(reached) == state.term:
            replication.membership.commit_to(state, reached)

    return [(replication, "advance_commit", advance)]


def commit_past_the_log() -> list[Patch]:
    """Heartbeats tell followers to commit what they may not have."""

    def beat(state: Any, raft_id: Any) -> None:
        state.send(Heartbeat(raft_id, state.id, state.term, state.log.commit, state.read_round))

    return [(read_index, "beat", beat)]


def acknowledged_before_durable() -> list[Patch]:
    """Votes and acknowledgements leave before the write that they promise."""
    take = core.Raft._take

    def early(self: Any, *args: Any) -> Any:
        self._state.outbox.extend(self._state.outbox_after)
        self._state.outbox_after.clear()
        return take(self, *args)

    slow = MemoryLogStore.__init__
    return [
        (core.Raft, "_take", early),
        (MemoryLogStore, "__init__", lambda self, latency_s=0.2: slow(self, latency_s)),
    ]


def read_without_round() -> list[Patch]:
    """A read index is given without asking whether somebody else leads by now."""

    def release(state: Any) -> None:
        for waiting in state.read_rounds:
            for voter in state.others:
                state.progress[voter].acked_round = max(state.progress[voter].acked_round, waiting.number)
        original(state)

    original = read_index._release
    return [(read_index, "_release", release), (quorum, "is_active", lambda voters, active: True)]


# --- the store ---------------------------------------------------------------------------------------------------------
def status_goes_back() -> list[Patch]:
    """The newest report wins, whatever it says."""

    def careless(before: Any, change: Any, index: Any) -> Any:
        after = advanced(before, change, index)
        if change.status is not None and change.status.state < before.status.state:
            return evolve(after, status=change.status, version=index)
        return after

    reports, count = reporter.Reporter._reports, [0]

    def late(self: Any, ids: Any, number: int) -> Any:
        """Every third report is one that was under way for long."""
        made = reports(self, ids, number)
        count[0] += ids is self._unsent
        if ids is not self._unsent or count[0] % 3:
            return made
        return tuple(evolve(one, status=evolve(one.status, state=TaskState.PREPARING)) for one in made)

    return [
        (model_store, "advanced", careless),
        (dispatcher.Dispatcher, "_is_news", lambda self, node_id, task_id, status: True),
        (reporter.Reporter, "_reports", late),
    ]


def stale_write_is_taken() -> list[Patch]:
    """An update that saw an old version replaces a newer object."""
    original = Judge._update

    def careless(self: Any, object: Any) -> None:
        before = self._find(model_store.kind_of(object), object.id)
        original(self, object if before is None else evolve(object, version=before.version))

    return [(Judge, "_update", careless)]


def follower_skips_an_entry() -> list[Patch]:
    """What is applied depends on who applies it."""
    original = store_actor.StoreActor._apply

    def skipping(self: Any, entry: Any, events: Any) -> None:
        if entry.index % 37 or entry.data[:NUMBER_BYTES] in self._proposals._waiting:
            original(self, entry, events)

    return [(store_actor.StoreActor, "_apply", skipping)]


def snapshot_loses_an_object() -> list[Patch]:
    """A snapshot holds all but the last object."""
    original = store_snapshots.chunks_of

    async def short(objects: Any) -> Any:
        return await original(objects[:-1])

    return [(store_actor, "chunks_of", short)]


def answered_before_commit() -> list[Patch]:
    """A write is acknowledged when it is proposed."""
    original = store_actor.StoreActor._send_entry

    def hasty(self: Any, proposal: Any) -> None:
        original(self, proposal)
        if not proposal.later.done:
            proposal.later.answer(tuple(None for _ in proposal.groups))

    return [(store_actor.StoreActor, "_send_entry", hasty)]


def read_without_barrier() -> list[Patch]:
    """A manager that takes itself for the leader answers reads from what it has."""

    async def local(self: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return self._local()

    return [(control_requests.OperatorsActor, "_barrier", local), (quorum, "is_active", lambda voters, active: True)]


PLANTS = (
    vote_not_persisted, term_not_persisted, log_not_flushed, votes_twice, votes_for_old_logs,
    commits_without_majority, commit_past_the_log, acknowledged_before_durable, read_without_round, status_goes_back,
    stale_write_is_taken, follower_skips_an_entry, snapshot_loses_an_object, answered_before_commit,
    read_without_barrier,
)  # fmt: skip
