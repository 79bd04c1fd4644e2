"""The parts around one member's core, and what they do in each turn of the actor `raft`.

A turn has three steps: the clock catches up, the message steps the core, and `carry` passes what is ready to the peers,
the disk and the store. Votes and acknowledgements wait for the disk, and leave in `written`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf

from attrs import frozen

from swarm.actors.meters import Meters
from swarm.actors.raft.clients import RaftClients
from swarm.actors.raft.leadership import LeadershipNews
from swarm.actors.raft.log.disk import RaftDisk
from swarm.actors.raft.log.feed import StoreFeed
from swarm.actors.raft.log.gap import RaftGap
from swarm.actors.raft.log.snapshots import Snapshots
from swarm.actors.raft.peers import RaftPeers
from swarm.actors.raft.pump import RaftPump
from swarm.actors.raft.start import Begun
from swarm.actors.raft.ticks import RaftTime
from swarm.model.ids import RaftId
from swarm.ports.storage.raft_log.store import LogStore
from swarm.raft.core import Raft
from swarm.raft.errors import RaftError
from swarm.raft.messages import RaftMessage
from swarm.raft.ready import Ready
from swarm.runtime.actor import Actor
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Message
from swarm.runtime.step import step

log = logging.getLogger(__name__)

TICK_S = 0.05
"""With `raft.config`, a silent leader is doubted after 1.2 to 2.35 s. A lost link is acted on at once."""
DISK_HANGS_S = 5.0
"""A write takes milliseconds, or a second on a busy disk. One that takes longer than this may never end."""
CHECK_S = 0.3
"""Seconds between checks on reads that wait for their index, and on a disk that hangs."""


@frozen
class Tick(Message):
    """Advance the core's clock."""


@frozen
class Written(Message):
    """This batch is durable."""

    batch: tuple[Ready, ...]


@frozen
class WriteRefused(Message):
    """The disk refuses writes at the moment."""

    text: str


class MemberParts:
    """What `actor` has around its core `raft`. The actor has to hand each `Tick`, `Written` and `WriteRefused` on."""

    def __init__(
        self, actor: Actor, raft: Raft, me: RaftId, peers: RaftPeers, log_store: LogStore, begun: Begun, meters: Meters
    ) -> None:
        self._actor = actor
        self._raft = raft
        self.peers = peers
        self.disk = RaftDisk(
            log_store, self._offer_written, self._tell_written, self._tell_refused, meters.flush.observe
        )
        self.clients = RaftClients(raft, me)
        self.feed = StoreFeed(raft, log_store, actor, self.clients.proposals, begun.snapshot)
        self.news = LeadershipNews(raft, me, self.feed)
        self.snapshots = Snapshots(raft, log_store, actor, self.feed)
        self.gap = RaftGap(raft, log_store, actor, begun.recovered)
        self._time = RaftTime(raft, TICK_S, self._offer_tick)
        self.pump = RaftPump(raft, self.disk, actor, self.carry)
        self.problem = ""
        """Why nothing can be written; empty while the disk works."""

    def start(self) -> None:
        """Start the jobs, and carry away what the core has ready from the beginning."""
        self._actor.job(self.disk.run, name="disk")
        self._actor.job(self._time.run, name="time")
        self._actor.job(self.pump.run, name="gather")
        self.pump()

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Step the core: it first learns what time it is, and what it then has ready is carried away."""
        self._time.catch_up()
        yield
        self.pump()

    # --- what the core has ready -----------------------------------------------------------------------------------
    def carry(self) -> None:
        """Pass what the core has ready to the peers, the disk and the store, and plan the next tick."""
        raft = self._raft
        self.clients.settle_handovers()
        while (ready := raft.ready()) is not None:
            self.peers.follow(raft.membership)
            self._send(ready.messages)
            if ready.waits:
                if ready.must_write or not self.disk.is_idle:
                    self.disk.take(ready)
                else:
                    self._persisted(ready)
            if ready.committed:
                self.feed.give(ready.committed)
            self.clients.answer_reads(ready)
            self.snapshots.want(ready.chunks_wanted)
        self.snapshots.check()
        self.gap.check()
        if self.news.publish():
            self.clients.leadership_lost()
        self._time.plan(check_in_s=self._check_in_s())

    def _check_in_s(self) -> float:
        """Seconds that this member may sleep before it has to check on its own requests and its disk."""
        if self.clients.are_waiting:
            return CHECK_S
        return inf if self.disk.is_idle else max(DISK_HANGS_S - self.disk.writes_for_s, CHECK_S)

    def _send(self, messages: tuple[RaftMessage, ...]) -> None:
        for raft_id in self.peers.send(messages) if messages else ():
            self._raft.report_unreachable(raft_id)

    def _persisted(self, ready: Ready) -> None:
        self._raft.persisted(ready)
        self._send(ready.messages_after)
        if ready.snapshot is not None:
            self.feed.install(ready.snapshot)
            self.snapshots.replaced_by(ready.snapshot)

    # --- the clock and the disk ------------------------------------------------------------------------------------
    def tick(self) -> None:
        """Check on requests that wait, and on a write that hangs."""
        self.clients.tick()
        if self.disk.writes_for_s >= DISK_HANGS_S:
            self.cannot_write(f"a write to the disk has not ended for {DISK_HANGS_S:g} s")

    def written(self, batch: tuple[Ready, ...]) -> None:
        """Send what waited for this batch to be durable."""
        if self.problem:
            log.warning("the disk takes writes again")
            self.problem = ""
        for ready in batch:
            self._persisted(ready)
        self.disk.settled(len(batch))

    def cannot_write(self, why: str) -> None:
        """Note why nothing can be written. A leader hands over, which needs no write of its own; until the disk works,
        nothing is acknowledged.

        A member that does not lead fails its open proposals: its log does not grow, so it cannot learn whether they
        were committed.
        """
        if not self.problem:
            log.error("nothing can be written: %s; waiting for the disk", why)
        self.problem = why
        if not self._raft.is_leader:
            self.clients.proposals.give_up()
        if self._raft.is_leader and not self._raft.transfer_target:
            with suppress(RaftError):
                self._raft.transfer(None)

    def _offer_tick(self) -> bool:
        with step():
            return self._actor.ref.offer(Tick())

    def _offer_written(self, batch: tuple[Ready, ...]) -> bool:
        return self._actor.ref.offer(Written(batch))

    async def _tell_written(self, batch: tuple[Ready, ...]) -> None:
        try:
            await self._actor.tell_self(Written(batch))
        except SwarmError:
            # This member is stopping and no longer takes messages. Its stop waits only for the disk.
            self.disk.settled(len(batch))

    async def _tell_refused(self, text: str) -> None:
        await self._actor.tell_self(WriteRefused(text))
