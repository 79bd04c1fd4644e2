"""Wires up the components around a member's Raft core and drives them in each turn of the `raft` actor.

A turn has three steps: the clock catches up, the message is applied to the core, and `process_ready` passes the output
to the peers, the disk and the store. Votes and acknowledgments wait for the disk and are sent from `on_written`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf

from swarm.actors.meters import Meters
from swarm.actors.raft.clients import RaftClients
from swarm.actors.raft.leadership import LeadershipPublisher
from swarm.actors.raft.log.disk import RaftLogWriter
from swarm.actors.raft.log.feed import StoreFeed
from swarm.actors.raft.log.gap import RaftLogGapTracker
from swarm.actors.raft.log.snapshots import RaftSnapshotter
from swarm.actors.raft.peers import RaftPeers
from swarm.actors.raft.pump import RaftPump
from swarm.actors.raft.start import InitialRaftState
from swarm.actors.raft.ticks import RaftTicker
from swarm.classes import frozen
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

TICK_INTERVAL_S = 0.05
"""The length of a Raft tick in seconds. With the defaults in `raft.config`, the election timeout is 1.2 to 2.35 s. When
the link to a peer is lost, the member reacts immediately instead of waiting for a timeout.
"""
DISK_STALL_TIMEOUT_S = 5.0
"""Seconds after which a write is considered hung. A write normally takes milliseconds, or a second on a busy disk."""
PENDING_CHECK_INTERVAL_S = 0.3
"""Seconds between checks for pending reads and for a hung disk."""


@frozen
class Tick(Message):
    """A message that advances the Raft core's clock."""


@frozen
class LogBatchWritten(Message):
    """A notification that a batch of Readys is durable."""

    batch: tuple[Ready, ...]


@frozen
class DiskWritesFailing(Message):
    """A notification that writes to the disk are currently failing."""

    text: str


class RaftDriver:
    """The components that connect the Raft core to the outside world. `actor` must forward each `Tick`, `LogBatchWritten` and
    `DiskWritesFailing` to this object.
    """

    def __init__(
        self,
        actor: Actor,
        raft: Raft,
        local_raft_id: RaftId,
        peers: RaftPeers,
        log_store: LogStore,
        initial_state: InitialRaftState,
        meters: Meters,
    ) -> None:
        self._actor = actor
        self._raft = raft
        self.peers = peers
        self.disk = RaftLogWriter(
            log_store,
            self._try_notify_batch_written,
            self._notify_batch_written,
            self._notify_write_failed,
            meters.flush.observe,
        )
        self.clients = RaftClients(raft, local_raft_id)
        self.feed = StoreFeed(raft, log_store, actor, self.clients.proposals, initial_state.snapshot)
        self.news = LeadershipPublisher(raft, local_raft_id, self.feed)
        self.snapshots = RaftSnapshotter(raft, log_store, actor, self.feed)
        self.gap = RaftLogGapTracker(raft, log_store, actor, initial_state.recovered)
        self._ticker = RaftTicker(raft, TICK_INTERVAL_S, self._try_send_tick)
        self.pump = RaftPump(raft, self.disk, actor, self.process_ready)
        self.problem = ""
        """The reason why writes are failing, or an empty string while the disk is healthy."""

    def start(self) -> None:
        """Start the background jobs and process the core's initial output."""
        self._actor.job(self.disk.run, name="disk")
        self._actor.job(self._ticker.run, name="time")
        self._actor.job(self.pump.run, name="gather")
        self.pump()

    @contextmanager
    def drive_core(self) -> Iterator[None]:
        """Wrap a call into the Raft core: deliver the elapsed ticks before it, and process the core's output after it."""
        self._ticker.catch_up()
        yield
        self.pump()

    # --- core output -----------------------------------------------------------------------------------------------
    def process_ready(self) -> None:
        """Pass the core's ready output to the peers, the disk and the store, and schedule the next tick."""
        raft = self._raft
        self.clients.complete_transfers()
        while (ready := raft.ready()) is not None:
            self.peers.sync_membership(raft.membership)
            self._send(ready.messages)
            if ready.waits_for_disk:
                # A Ready with nothing to write must still queue behind earlier writes.
                if ready.must_write or not self.disk.is_idle:
                    self.disk.submit(ready)
                else:
                    self._on_persisted(ready)
            if ready.committed:
                self.feed.send_committed(ready.committed)
            self.clients.complete_reads(ready)
            self.snapshots.serve_chunks(ready.chunks_wanted)
        self.snapshots.check()
        self.gap.check()
        if self.news.publish():
            self.clients.on_leadership_lost()
        self._ticker.schedule_wakeup(check_in_s=self._compute_check_delay_s())

    def _compute_check_delay_s(self) -> float:
        """Return how many seconds this member may sleep before it must check its pending requests and its disk."""
        if self.clients.needs_tick:
            return PENDING_CHECK_INTERVAL_S
        return (
            inf
            if self.disk.is_idle
            else max(DISK_STALL_TIMEOUT_S - self.disk.write_elapsed_s, PENDING_CHECK_INTERVAL_S)
        )

    def _send(self, messages: tuple[RaftMessage, ...]) -> None:
        for raft_id in self.peers.send(messages) if messages else ():
            self._raft.report_unreachable(raft_id)

    def _on_persisted(self, ready: Ready) -> None:
        self._raft.mark_persisted(ready)
        self._send(ready.messages_after)
        if ready.snapshot is not None:
            self.feed.install(ready.snapshot)
            self.snapshots.on_installed(ready.snapshot)

    # --- clock and disk --------------------------------------------------------------------------------------------
    def tick(self) -> None:
        """Check for overdue requests and for a hung write."""
        self.clients.tick()
        if self.disk.write_elapsed_s >= DISK_STALL_TIMEOUT_S:
            self.on_write_failure(f"a write to the disk has not completed after {DISK_STALL_TIMEOUT_S:g} s")

    def on_written(self, batch: tuple[Ready, ...]) -> None:
        """Process a batch that has become durable, and send the messages that were waiting for it."""
        if self.problem:
            log.warning("the disk is accepting writes again")
            self.problem = ""
        for ready in batch:
            self._on_persisted(ready)
        self.disk.mark_processed(len(batch))

    def on_write_failure(self, reason: str) -> None:
        """Record that writes are failing. Nothing is acknowledged until the disk recovers.

        A leader transfers leadership once the other members have committed an entry that it could not write. That shows
        that their disks work, so they can hold an election. Until then it remains the leader, because it can still
        serve reads and renew leases. Any other member fails its pending proposals, because its log cannot grow and so
        it cannot learn whether they were committed.
        """
        if not self.problem:
            log.error("cannot write the Raft log: %s; waiting for the disk", reason)
        self.problem = reason
        if not self._raft.is_leader:
            self.clients.proposals.fail_as_unknown()
        status = self._raft.status
        if self._raft.is_leader and not status.transfer_target and status.commit > status.persisted:
            with suppress(RaftError):
                self._raft.transfer_leadership(None)

    def _try_send_tick(self) -> bool:
        with step():
            return self._actor.ref.offer(Tick())

    def _try_notify_batch_written(self, batch: tuple[Ready, ...]) -> bool:
        return self._actor.ref.offer(LogBatchWritten(batch))

    async def _notify_batch_written(self, batch: tuple[Ready, ...]) -> None:
        try:
            await self._actor.tell_self(LogBatchWritten(batch))
        except SwarmError:
            # This member is stopping and no longer accepts messages. Its shutdown is waiting only for the disk.
            self.disk.mark_processed(len(batch))

    async def _notify_write_failed(self, text: str) -> None:
        await self._actor.tell_self(DiskWritesFailing(text))
