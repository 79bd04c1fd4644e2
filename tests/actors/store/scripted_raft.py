"""Runs a store actor on a fake Raft member whose commits the test controls."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio
import trio.testing
from attrs import frozen

from swarm.actors.raft.messages import (
    AppliedEntry,
    ApplyEntries,
    AttachStore,
    Propose,
    ReadIndex,
    SetCompactionSettings,
)
from swarm.actors.store.messages import ProposeChanges
from swarm.actors.store.store import StoreActor
from swarm.model.changes import Create, Transaction, TransactionResult
from swarm.model.codec.changes import encode_transactions
from swarm.model.objects import Node
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Request
from swarm.runtime.ref import Ref
from swarm.runtime.scope import open_scope
from swarm.runtime.turn import Later, Turn
from tests.actors.raft.world import SeededEntropy


@frozen
class Commit(Request[None]):
    """A request to commit the oldest `count` proposals and deliver them to the store."""

    count: int = 1_000_000


@frozen
class FailOldest(Request[None]):
    """A request to reject the oldest proposal."""

    error: SwarmError


@frozen
class CommitForeign(Request[None]):
    """A request to commit an entry that another member proposed."""

    groups: tuple[Transaction, ...]


class ScriptedRaft(Actor):
    """A fake Raft member that commits only on request."""

    def __init__(self) -> None:
        self.index = 0
        self.store: Ref | None = None
        self.waiting: list[tuple[Propose, Later[int]]] = []
        self.compaction: list[SetCompactionSettings] = []
        self.attached = 0
        self.reads = 0
        self.read_error: SwarmError | None = None
        self.read_ahead = 0
        self.held: list[Later[int]] | None = None
        """If set, read requests are held in this list until the test answers them."""

    @handles(AttachStore)
    def attach(self, message: AttachStore, turn: Turn[None]) -> None:
        self.store = message.store
        self.attached += 1

    @handles(Propose)
    def propose(self, request: Propose, turn: Turn[int]) -> int:
        self.waiting.append((request, turn.defer()))
        return 0

    @handles(Commit)
    async def commit(self, request: Commit, turn: Turn[None]) -> None:
        chosen, self.waiting = self.waiting[: request.count], self.waiting[request.count :]
        assert self.store is not None
        for proposal, later in chosen:
            self.index += 1
            self.store.offer(ApplyEntries((AppliedEntry(self.index, 1, proposal.data),), self.index))
            later.answer(self.index)

    @handles(FailOldest)
    def fail(self, request: FailOldest, turn: Turn[None]) -> None:
        self.waiting.pop(0)[1].fail(request.error)

    @handles(CommitForeign)
    def foreign(self, request: CommitForeign, turn: Turn[None]) -> None:
        self.index += 1
        assert self.store is not None
        self.store.offer(
            ApplyEntries((AppliedEntry(self.index, 1, bytes(16) + encode_transactions(request.groups)),), self.index)
        )

    @handles(ReadIndex)
    async def read(self, request: ReadIndex, turn: Turn[int]) -> int:
        self.reads += 1
        if self.held is not None:
            self.held.append(turn.defer())
        await trio.lowlevel.checkpoint()  # stands for the round trip to the other members
        if self.read_error is not None:
            raise self.read_error
        return self.index + self.read_ahead

    @handles(SetCompactionSettings)
    def compact(self, message: SetCompactionSettings, turn: Turn[None]) -> None:
        self.compaction.append(message)


class StoreHarness:
    """The fake Raft member and the store actor, with convenience methods."""

    def __init__(self, raft: ScriptedRaft, raft_ref: LocalRef, actor: StoreActor, ref: LocalRef) -> None:
        self.raft, self.raft_ref, self.actor, self.ref = raft, raft_ref, actor, ref

    async def propose(self, *groups: Transaction, term: int | None = None) -> tuple[TransactionResult, ...]:
        return await self.ref.ask(ProposeChanges(groups, term), timeout_s=5)

    async def commit(self, *groups: Transaction) -> tuple[TransactionResult, ...]:
        """Propose the transactions, commit them immediately, and return their results."""
        results: list[tuple[TransactionResult, ...]] = []

        async def ask() -> None:
            results.append(await self.propose(*groups))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            while not results:
                await trio.testing.wait_all_tasks_blocked()
                await self.raft_ref.ask(Commit(), timeout_s=5)
                await trio.testing.wait_all_tasks_blocked()
        return results[0]


@asynccontextmanager
async def open_store_harness() -> AsyncIterator[StoreHarness]:
    raft = ScriptedRaft()
    async with open_scope("manager") as scope:
        raft_ref = await scope.start("raft", lambda: raft)
        actor = StoreActor(raft_ref, SeededEntropy(1))
        ref = await scope.start("store", lambda: actor)
        await trio.testing.wait_all_tasks_blocked()
        yield StoreHarness(raft, raft_ref, actor, ref)
        await scope.stop("the test is over")


def make_node_transactions(count: int) -> list[Transaction]:
    return [(Create(Node(f"n{number}")),) for number in range(count)]


async def gather_results(*calls: Callable[[], Awaitable[object]]) -> list[object]:
    """Run the calls concurrently and return, for each, its result or the `SwarmError` that it raised."""
    answers: list[object] = [None] * len(calls)

    async def run(place: int, call: Callable[[], Awaitable[object]]) -> None:
        try:
            answers[place] = await call()
        except SwarmError as error:
            answers[place] = error

    async with trio.open_nursery() as nursery:
        for place, call in enumerate(calls):
            nursery.start_soon(run, place, call)
    return answers
