"""The actor `raft`: one member of the cluster's consensus, on each manager.

The core (`swarm/raft`) is stepped in turns, which never wait. What it has ready is passed to the disk, to the peers'
links and to the store's mailbox at the end of the turn, or of several (`pump.py`), so that proposals, messages and writes
form batches. Nothing is acknowledged before it is durable. The actor never looks into the data that it replicates.

This file says what each message does. What a turn does before and after that stands in `parts.py`.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import trio

from swarm.actors.meters import Meters
from swarm.actors.raft.log.feed import StoreRefilled, StoreTook
from swarm.actors.raft.log.snapshots import SnapshotEncoded, SnapshotEnded, SnapshotLoaded, SnapshotSaved
from swarm.actors.raft.messages import (
    AttachStore,
    ChangeMembership,
    GetRaftStatus,
    Leadership,
    MembershipVerb,
    Propose,
    RaftStatusView,
    ReadIndex,
    SetCompaction,
    TakePart,
    TransferLeadership,
    WatchLeadership,
)
from swarm.actors.raft.parts import MemberParts, Tick, WriteRefused, Written
from swarm.actors.raft.peers import LinkLost, LinkUp, PeerLinks, RaftPeers
from swarm.actors.raft.pump import TakeReady
from swarm.actors.raft.start import MemberStart, begin, entry_of
from swarm.model.ids import NodeId, RaftId
from swarm.model.specs import RaftSettings
from swarm.ports.entropy import Entropy
from swarm.ports.storage.raft_log.store import Gap, LogStore
from swarm.raft.codec import BadMessage, decode
from swarm.raft.config import Config
from swarm.raft.core import Raft
from swarm.raft.errors import RaftError
from swarm.raft.messages import AddLearner, Member, MembershipChange, Promote, Remove, UpdateAddress
from swarm.raft.ready import RaftStatus
from swarm.runtime.actor import Actor, on
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.node import MemberView
from swarm.wire.messages.raft import RaftBulk, RaftMessages, RaftPeer

log = logging.getLogger(__name__)

STOP_WRITES_S = 2.0
"""Seconds that an orderly stop gives the writes under way."""


class RaftMember(Actor):
    """One member. It opens `links` to its peers, and is the only user of `disk`."""

    mailbox_capacity = 8192

    def __init__(
        self, start: MemberStart, disk: LogStore, links: PeerLinks, entropy: Entropy, *, meters: Meters | None = None
    ) -> None:
        self._start = start
        self._me = start.me
        self._log_store = disk
        self._links = links
        self._entropy = entropy
        self._meters = meters or Meters()
        self._given_up: tuple[str, ...] = ()

    # --- life ------------------------------------------------------------------------------------------------------
    async def started(self) -> None:
        """Read the disk, then found a log or continue the stored one.

        Raises `LogDamaged`, or PRECONDITION when a log that should exist is missing.
        """
        begun = await begin(self._start, self._log_store, self._links)
        self._given_up = begun.given_up
        recovered = begun.recovered
        self.raft = Raft(
            self._me.raft_id,
            random=self._entropy.integer,
            config=Config(),
            hard_state=recovered.hard_state,
            stored=recovered.snapshot,
            entries=recovered.entries,
            is_recovering=bool(recovered.gap),
            wary=True,
        )
        peers = RaftPeers(self._me, self._links, self, self._entropy)
        for member in self._start.members:
            peers.meet(member)
        self._parts = MemberParts(self, self.raft, self._me.raft_id, peers, self._log_store, begun, self._meters)
        self._parts.start()

    async def stopping(self) -> None:
        """Hand leadership over if no answer is needed for that, finish the writes, and close the disk.

        The manager sends `TransferLeadership` before it stops this actor; this is the last resort.
        """
        if self.raft.is_leader:
            with suppress(RaftError):
                self.raft.transfer(None)
            self._parts.carry()
        with trio.move_on_after(STOP_WRITES_S):
            await self._parts.disk.idle()
        self._parts.snapshots.stop()
        await self._log_store.aclose()

    # --- from the others -------------------------------------------------------------------------------------------
    @on(RaftMessages)
    @on(RaftBulk)
    def step(self, message: RaftMessages | RaftBulk, turn: Turn[None]) -> None:
        """Handle another member's messages, or chunks of its snapshot."""
        if message.to_member != self._me.raft_id:
            return
        with self._parts.turn():
            if message.sender and not self._parts.peers.is_reachable(message.sender):
                self._parts.peers.meet(RaftPeer(message.sender, NodeId(turn.caller.node_id), message.address))
            step = self.raft.step
            for data in message.payload:
                try:
                    step(decode(data))
                except BadMessage as error:
                    log.warning("from node %s: %s", turn.caller.node_id, error)

    @on(LinkUp)
    def link_up(self, message: LinkUp, turn: Turn[None]) -> None:
        self._parts.peers.link_up(message)

    @on(LinkLost)
    def link_lost(self, message: LinkLost, turn: Turn[None]) -> None:
        """Note that a link is gone. Messages may be lost, and if it was the leader's link, a new leader is needed
        soon."""
        if self._parts.peers.link_lost(message):
            log.info("the link to member %x is gone: %s", message.raft_id, message.reason)
            with self._parts.turn():
                self.raft.report_unreachable(message.raft_id)
                self.raft.hint_leader_lost(message.raft_id)

    # --- asked by this node's actors -------------------------------------------------------------------------------
    @on(Propose)
    def propose(self, request: Propose, turn: Turn[int]) -> int:
        """Append to the log. Answered once the entry is committed and passed to the store."""
        with self._parts.turn():
            self._parts.clients.propose(request, turn)
        return 0

    @on(ReadIndex)
    def read_index(self, request: ReadIndex, turn: Turn[int]) -> int:
        """The index that a linearizable read must see. Requested again until the caller gives up or there has been no
        leader for long."""
        with self._parts.turn():
            self._parts.clients.read(turn)
        return 0

    @on(TransferLeadership)
    def transfer(self, request: TransferLeadership, turn: Turn[None]) -> None:
        with self._parts.turn():
            self._parts.clients.transfer(request.target, turn)

    @on(ChangeMembership)
    def change_membership(self, request: ChangeMembership, turn: Turn[None]) -> None:
        """Make one membership change. Answered once it is committed."""
        with self._parts.turn():
            self._parts.clients.change_membership(_change_of(request), turn)

    @on(WatchLeadership)
    def watch_leadership(self, request: WatchLeadership, turn: StreamTurn[Leadership]) -> None:
        self._parts.news.watch(turn.sink)

    @on(GetRaftStatus)
    def status(self, request: GetRaftStatus, turn: Turn[RaftStatusView]) -> RaftStatusView:
        status = self.raft.status
        members = tuple(_view_of(member, status, self._me, self._parts.peers) for member in status.membership.members)
        return RaftStatusView(
            raft_id=self._me.raft_id,
            role=status.role.value,
            term=status.term,
            leader=RaftId(status.leader) if status.leader else None,
            commit_index=status.commit,
            applied_index=self._parts.feed.given,
            first_index=status.first_index,
            last_index=status.last_index,
            members=members,
            problem=self._parts.problem or self._parts.gap.problem,
            given_up=self._given_up,
            pending_change=status.is_changing or (self.raft.is_leader and not self.raft.is_settled),
            last_term=status.last_term,
            is_silent=self.raft.is_recovering,
            has_lost=self._parts.gap.kind is Gap.CERTAIN,
        )

    @on(TakePart)
    def take_part(self, message: TakePart, turn: Turn[None]) -> None:
        """The other members were asked, so this member's log may count again."""
        with self._parts.turn():
            self.raft.take_part(message.back)

    @on(AttachStore)
    def attach_store(self, message: AttachStore, turn: Turn[None]) -> None:
        """Fill an empty store: the newest snapshot first, then all entries after it."""
        self._parts.feed.attach(message.store)

    @on(SetCompaction)
    def set_compaction(self, message: SetCompaction, turn: Turn[None]) -> None:
        """Apply changed settings of the cluster."""
        self._parts.snapshots.settings = RaftSettings(message.snapshot_interval, message.kept_entries)

    # --- news from own jobs ----------------------------------------------------------------------------------------
    @on(Tick)
    def tick(self, message: Tick, turn: Turn[None]) -> None:
        """Advance the core's clock, and check requests and the disk."""
        with self._parts.turn():
            self._parts.tick()

    @on(Written)
    def written(self, message: Written, turn: Turn[None]) -> None:
        """These are on disk, so the votes and acknowledgements that depend on them may leave."""
        with self._parts.turn():
            self._parts.written(message.batch)

    @on(WriteRefused)
    def write_refused(self, message: WriteRefused, turn: Turn[None]) -> None:
        """Note that the disk refused a write. The write is retried every second."""
        with self._parts.turn():
            self._parts.cannot_write(message.text)

    @on(StoreTook)
    def store_took(self, message: StoreTook, turn: Turn[None]) -> None:
        with self._parts.turn():
            self._parts.feed.took(message)

    @on(StoreRefilled)
    def store_refilled(self, message: StoreRefilled, turn: Turn[None]) -> None:
        with self._parts.turn():
            self._parts.feed.refilled(message)

    @on(SnapshotEncoded)
    def snapshot_encoded(self, message: SnapshotEncoded, turn: Turn[None]) -> None:
        self._parts.snapshots.encoded(message)

    @on(SnapshotSaved)
    def snapshot_saved(self, message: SnapshotSaved, turn: Turn[None]) -> None:
        self._parts.snapshots.saved(message)

    @on(SnapshotEnded)
    def snapshot_ended(self, message: SnapshotEnded, turn: Turn[None]) -> None:
        self._parts.snapshots.ended(message)

    @on(SnapshotLoaded)
    def snapshot_loaded(self, message: SnapshotLoaded, turn: Turn[None]) -> None:
        with self._parts.turn():
            self._parts.snapshots.loaded(message)

    # --- what the core has ready -------------------------------------------------------------------------------------
    @on(TakeReady)
    def take_ready(self, message: TakeReady, turn: Turn[None]) -> None:
        self._parts.pump.take()


def _view_of(member: Member, status: RaftStatus, me: RaftPeer, peers: RaftPeers) -> MemberView:
    """One member as this one sees it. A connection outlives a machine without power by half a minute, so a leader
    counts only members that answer."""
    raft_id, progress = RaftId(member.raft_id), status.progress.get(member.raft_id)
    is_reachable, problem = True, ""
    if raft_id != me.raft_id:
        is_reachable, problem = peers.is_reachable(raft_id), peers.problem(raft_id)
    if is_reachable and progress is not None and not progress.active:
        is_reachable, problem = False, "it does not answer, although it is connected"
    elif progress is not None and progress.differs_at:
        problem = f"it has committed entries that the leader does not have, from entry {progress.differs_at} on"
    return MemberView(
        raft_id=raft_id,
        node_id=NodeId(member.node_id),
        address=member.address,
        leader=raft_id == status.leader,
        reachable=is_reachable,
        match_index=progress.match if progress is not None else 0,
        learner=member.learner,
        problem=problem,
    )


def _change_of(request: ChangeMembership) -> MembershipChange:
    """The request in the core's terms."""
    member = request.member
    match request.verb:
        case MembershipVerb.ADD_LEARNER:
            return AddLearner(entry_of(member))
        case MembershipVerb.PROMOTE:
            return Promote(member.raft_id)
        case MembershipVerb.REMOVE:
            return Remove(member.raft_id)
        case MembershipVerb.UPDATE:
            return UpdateAddress(member.raft_id, member.address)
