"""Defines planted bugs in Raft and the store: lost durable state, commits without a majority, and stale reads. See
`plants.py`.
"""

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
from swarm.model.store.task_changes import apply_advance
from swarm.model.store.validator import TransactionValidator
from swarm.raft import core, log
from swarm.raft.messages import Heartbeat, Vote, VoteReply
from swarm.raft.ready import RaftRole
from swarm.raft.rules import election, quorum, read_index, replication
from swarm.testing.checks.checkers import ENTRY_ID_BYTES
from swarm.testing.doubles.memory_log import MemoryLogStore

Patch = tuple[Any, Any, Any]


# --- Raft --------------------------------------------------------------------------------------------------------------
def vote_not_persisted() -> list[Patch]:
    """A restarted member has forgotten whom it voted for."""
    put = MemoryLogStore._apply_batch

    def forgetful(self: MemoryLogStore, batch: Any) -> None:
        if batch.hard_state is not None:
            batch = evolve(batch, hard_state=evolve(batch.hard_state, vote=0))
        put(self, batch)

    return [(MemoryLogStore, "_apply_batch", forgetful)]


def term_not_persisted() -> list[Patch]:
    """A restarted member falls back to its first term."""
    put = MemoryLogStore._apply_batch
    return [(MemoryLogStore, "_apply_batch", lambda self, batch: put(self, evolve(batch, hard_state=None)))]


def log_not_flushed() -> list[Patch]:
    """The disk acknowledges writes before flushing them, and loses the last ones on power failure."""
    put, crash = MemoryLogStore._apply_batch, MemoryLogStore.crash

    def lazily(self: Any, batch: Any) -> None:
        self.__dict__.setdefault("before", []).append((self.hard_state, list(self.entries), self.snapshot))
        del self.before[:-8]
        put(self, batch)

    def losing(self: Any, *, keep: bool = False) -> None:
        crash(self, keep=False)
        if self.__dict__.get("before"):
            self.hard_state, self.entries, self.snapshot = self.before[0]
            self.before.clear()

    return [(MemoryLogStore, "_apply_batch", lazily), (MemoryLogStore, "crash", losing)]


def votes_twice() -> list[Patch]:
    """A member votes for every candidate that asks in a term."""

    def on_vote(state: Any, message: Vote) -> None:
        granted = state.log.is_up_to_date(message.last_index, message.last_term)
        state.vote = message.sender if granted else state.vote
        state.send_after_persist(VoteReply(message.sender, state.id, state.term, granted))

    return [(core.HANDLERS_BY_ROLE[role], Vote, on_vote) for role in RaftRole] + [
        (election, "has_live_leader", lambda state: False)
    ]


def votes_for_old_logs() -> list[Patch]:
    """A candidate whose log is behind gets votes."""
    return [(log.Log, "is_up_to_date", lambda self, last_index, last_term: True)]


def commits_without_majority() -> list[Patch]:
    """The leader commits an entry that only one member has."""

    def advance(state: Any) -> None:
        reached = max(state.progress[voter].match for voter in state.voters)
        if reached > state.log.commit and state.log.term_at(reached) == state.term:
            replication.membership.advance_commit_index(state, reached)

    return [(replication, "advance_commit", advance)]


def commit_past_the_log() -> list[Patch]:
    """Heartbeats tell followers to commit entries that they may not have."""

    def beat(state: Any, raft_id: Any) -> None:
        state.send(Heartbeat(raft_id, state.id, state.term, state.log.commit, state.read_round))

    return [(read_index, "send_heartbeat", beat)]


def acknowledged_before_durable() -> list[Patch]:
    """Votes and acknowledgments are sent before the corresponding write is durable."""
    take = core.Raft._build_ready

    def early(self: Any, *args: Any) -> Any:
        self._state.outbox.extend(self._state.outbox_after)
        self._state.outbox_after.clear()
        return take(self, *args)

    slow = MemoryLogStore.__init__
    return [
        (core.Raft, "_build_ready", early),
        (MemoryLogStore, "__init__", lambda self, latency_s=0.2: slow(self, latency_s)),
    ]


def read_without_round() -> list[Patch]:
    """The leader returns a read index without confirming that it is still the leader."""

    def release(state: Any) -> None:
        for waiting in state.read_rounds:
            for voter in state.other_voters:
                state.progress[voter].acked_round = max(state.progress[voter].acked_round, waiting.number)
        original(state)

    original = read_index._release_confirmed_reads
    return [
        (read_index, "_release_confirmed_reads", release),
        (quorum, "has_active_majority", lambda voters, active: True),
    ]


# --- the store ---------------------------------------------------------------------------------------------------------
def status_goes_back() -> list[Patch]:
    """The latest status report always wins, even if it moves the task's state backward."""

    def careless(before: Any, change: Any, index: Any) -> Any:
        after = apply_advance(before, change, index)
        if change.status is not None and change.status.state < before.status.state:
            return evolve(after, status=change.status, version=index)
        return after

    reports, count = reporter.Reporter._build_reports, [0]

    def late(self: Any, ids: Any, number: int) -> Any:
        """Make every third report look like one that was delayed for a long time."""
        made = reports(self, ids, number)
        count[0] += ids is self._unsent
        if ids is not self._unsent or count[0] % 3:
            return made
        return tuple(evolve(one, status=evolve(one.status, state=TaskState.PREPARING)) for one in made)

    return [
        (model_store, "apply_advance", careless),
        (dispatcher.Dispatcher, "_is_new_status", lambda self, node_id, task_id, status: True),
        (reporter.Reporter, "_build_reports", late),
    ]


def stale_write_is_taken() -> list[Patch]:
    """An update based on a stale version overwrites a newer object."""
    original = TransactionValidator._resolve_update

    def careless(self: Any, object: Any) -> None:
        before = self._find_object(model_store.get_kind(object), object.id)
        original(self, object if before is None else evolve(object, version=before.version))

    return [(TransactionValidator, "_resolve_update", careless)]


def follower_skips_an_entry() -> list[Patch]:
    """Followers skip some entries, so the applied state differs between members."""
    original = store_actor.StoreActor._apply_entry

    def skipping(self: Any, entry: Any, events: Any) -> None:
        if entry.index % 37 or entry.data[:ENTRY_ID_BYTES] in self._proposals._waiting:
            original(self, entry, events)

    return [(store_actor.StoreActor, "_apply_entry", skipping)]


def snapshot_loses_an_object() -> list[Patch]:
    """A snapshot omits the last object."""
    original = store_snapshots.encode_snapshot

    async def short(objects: Any) -> Any:
        return await original(objects[:-1])

    return [(store_actor, "encode_snapshot", short)]


def answered_before_commit() -> list[Patch]:
    """A write is acknowledged when it is proposed instead of when it is committed."""
    original = store_actor.StoreActor._send_entry

    def hasty(self: Any, proposal: Any) -> None:
        original(self, proposal)
        if not proposal.later.done:
            proposal.later.answer(tuple(None for _ in proposal.groups))

    return [(store_actor.StoreActor, "_send_entry", hasty)]


def read_without_barrier() -> list[Patch]:
    """A manager that believes that it is the leader serves reads from its local state, without a read barrier."""

    async def local(self: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return self._local_view()

    return [
        (control_requests.OperatorApiActor, "_read_latest_view", local),
        (quorum, "has_active_majority", lambda voters, active: True),
    ]


PLANTS = (
    vote_not_persisted, term_not_persisted, log_not_flushed, votes_twice, votes_for_old_logs,
    commits_without_majority, commit_past_the_log, acknowledged_before_durable, read_without_round, status_goes_back,
    stale_write_is_taken, follower_skips_an_entry, snapshot_loses_an_object, answered_before_commit,
    read_without_barrier,
)  # fmt: skip
