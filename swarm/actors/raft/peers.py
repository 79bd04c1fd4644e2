"""A member's links to the other members: keeps them up, redials, and sends messages in one batch per peer.

Each member dials every other one at its address in the membership, and sends over the link that it dialled. The end of
a link is reported at once, since the peer may have been the leader.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

import trio
from attrs import define, frozen

from swarm.backoff import Backoff
from swarm.ca.identity import Peer
from swarm.model.ids import NodeId, RaftId
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError
from swarm.raft.codec import encode
from swarm.raft.messages import RaftMembership, RaftMessage, SnapshotChunk
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Message
from swarm.runtime.ref import Ref
from swarm.wire.messages.raft import RaftBulk, RaftMessages, RaftPeer
from swarm.wire.registry import Lane

DIAL_S = 3.0
"""Seconds for one attempt. A host that is down does not answer at all."""
REDIAL_S = 0.05
REDIAL_S_MAX = 1.0
"""Longest pause in seconds between attempts, so that a manager that is back is reached soon."""
FAREWELL_S = 5.0
"""Seconds that the link to a removed member stays open, so that the member learns of its removal."""
STRANGERS_MAX = 64
"""Most senders outside the membership whose address is remembered. They are members that this one has not heard of
yet."""
CHUNK_RETRY_S = 0.02
"""Seconds to wait when the bulk lane is full."""


class PeerLink(Protocol):
    """The part of `wire.link.Link` that a member uses."""

    @property
    def peer(self) -> Peer:
        """The node at the other end."""
        ...

    def ref(self, to: str) -> Ref:
        """An actor at the other end."""
        ...

    def connection(self, lane: Lane) -> object:
        """The connection of a lane. Starts dialling when there is none yet."""
        ...

    async def closed(self) -> str:
        """Wait until the link has ended, and return the reason."""
        ...


class PeerLinks(Protocol):
    """Opens links; `wire.routing.links.Links` is one implementation."""

    async def to(self, address: str, *, timeout_s: float) -> PeerLink:
        """The link to the manager at `address`. `DialError` when it cannot be opened."""
        ...


@frozen
class LinkUp(Message):
    """A link to a member is open."""

    raft_id: RaftId
    ref: Ref


@frozen
class LinkLost(Message):
    """A link to a member is gone, or could not be opened."""

    raft_id: RaftId
    reason: str


@define(eq=False)
class _Peer:
    member: RaftPeer
    scope: trio.CancelScope
    ref: Ref | None = None
    """Where to send; None while there is no link."""
    problem: str = "not connected yet"
    leaving: bool = False
    claimed: str = ""
    """The address that the member itself claims, if it differs from that in the membership."""


class Host(Protocol):
    """The actor that owns the object."""

    @property
    def ref(self) -> Ref:
        """The reference to which jobs send their results."""
        ...

    def job(self, function: Callable[..., Awaitable[object]], *args: Any, name: str = "") -> trio.CancelScope:
        """Run the function in the actor's nursery."""
        ...


class RaftPeers:
    """The links of one member. Used only in the member's turns."""

    def __init__(self, me: RaftPeer, links: PeerLinks, host: Host, entropy: Entropy) -> None:
        self._me = me
        self._links = links
        self._host = host
        self._entropy = entropy
        self._peers: dict[RaftId, _Peer] = {}
        self._strangers: dict[RaftId, RaftPeer] = {}
        self._membership: RaftMembership | None = None

    # --- who is there ----------------------------------------------------------------------------------------------
    def follow(self, membership: RaftMembership) -> None:
        """Keep links to these members. Links to others end after `FAREWELL_S`."""
        if membership is self._membership:
            return
        self._membership = membership
        wanted = {RaftId(one.raft_id): one for one in membership.members if one.raft_id != self._me.raft_id}
        for raft_id, one in wanted.items():
            self._strangers.pop(raft_id, None)
            self._connect(RaftPeer(raft_id, NodeId(one.node_id), one.address, one.learner))
        for raft_id, peer in self._peers.items():
            if raft_id not in wanted and raft_id not in self._strangers and not peer.leaving:
                peer.leaving = True
                self._host.job(self._farewell, peer, name=f"farewell {raft_id:x}")

    def meet(self, member: RaftPeer) -> None:
        """Note the address that a sender claims: a member that moved, or one that is not in the membership yet.

        `member.node_id` is taken from the sender's certificate and identifies the member, so its new address may be
        tried at once.
        """
        known = self._peers.get(member.raft_id)
        if member.raft_id == self._me.raft_id or not member.address:
            return
        if known is not None and known.member.address == member.address:
            return
        if self._membership is not None and self._membership.find(member.raft_id) is not None:
            if known is not None and known.member.node_id == member.node_id:
                known.claimed = member.address
            return
        if member.raft_id not in self._strangers and len(self._strangers) >= STRANGERS_MAX:
            oldest = next(iter(self._strangers))
            del self._strangers[oldest]
            self._peers.pop(oldest).scope.cancel()
        self._strangers[member.raft_id] = member
        self._connect(member)

    def _connect(self, member: RaftPeer) -> None:
        known = self._peers.get(member.raft_id)
        if known is not None:
            known.leaving = False
            if known.member.address == member.address:
                known.member = member
                return
            known.scope.cancel()
        peer = self._peers[member.raft_id] = _Peer(member, trio.CancelScope())
        peer.scope = self._host.job(self._keep, peer, name=f"link {member.raft_id:x}")

    async def _farewell(self, peer: _Peer) -> None:
        await trio.sleep(FAREWELL_S)
        raft_id = peer.member.raft_id
        if peer.leaving and self._peers.get(raft_id) is peer:
            del self._peers[raft_id]
            peer.scope.cancel()

    async def _keep(self, peer: _Peer) -> None:
        """The job of one link: dial, wait for its end, dial again. Alternates between the address in the membership and
        the claimed one."""
        backoff, turn = Backoff(REDIAL_S, REDIAL_S_MAX), False
        while True:
            member, turn = peer.member, not turn
            address = peer.claimed if peer.claimed and not turn else member.address
            try:
                link = await self._links.to(address, timeout_s=DIAL_S)
            except DialError as error:
                reason = str(error)
            else:
                reason = _wrong_node(member, address, link) or _prepared(link)
                if not reason:
                    backoff.reset()
                    await self._host.ref.tell(LinkUp(member.raft_id, link.ref("raft")))
                    reason = await link.closed()
            await self._host.ref.tell(LinkLost(member.raft_id, reason))
            delay_s = backoff.next_delay_s()
            await trio.sleep(self._entropy.uniform(delay_s / 2, delay_s))

    def link_up(self, message: LinkUp) -> None:
        peer = self._peers.get(message.raft_id)
        if peer is not None:
            peer.ref, peer.problem = message.ref, ""

    def link_lost(self, message: LinkLost) -> bool:
        """Note that the link is gone; True if it had been open. A sender outside the membership is forgotten until it
        sends its address again."""
        peer = self._peers.get(message.raft_id)
        if peer is None:
            return False
        was_up = peer.ref is not None
        peer.ref, peer.problem = None, message.reason
        if self._strangers.pop(message.raft_id, None) is not None:
            self._peers.pop(message.raft_id).scope.cancel()
        return was_up

    def is_reachable(self, raft_id: RaftId) -> bool:
        """Whether there is an open link to the member."""
        peer = self._peers.get(raft_id)
        return peer is not None and peer.ref is not None

    def problem(self, raft_id: RaftId) -> str:
        """Why there is no link; empty when there is one."""
        peer = self._peers.get(raft_id)
        return "no such member" if peer is None else peer.problem

    # --- sending ---------------------------------------------------------------------------------------------------
    def send(self, messages: Iterable[RaftMessage]) -> list[RaftId]:
        """Send the messages, one batch per peer. Returns the members that could not take theirs."""
        batches: dict[RaftId, list[bytes]] = {}
        for message in messages:
            if isinstance(message, SnapshotChunk):
                self._host.job(self._send_chunk, message, name="snapshot chunk")
            else:
                batches.setdefault(RaftId(message.to), []).append(encode(message))
        missed = []
        for raft_id, payload in batches.items():
            peer = self._peers.get(raft_id)
            batch = RaftMessages(raft_id, tuple(payload), self._me.raft_id, self._me.address)
            if peer is None or peer.ref is None or not peer.ref.offer(batch):
                missed.append(raft_id)
        return missed

    async def _send_chunk(self, message: SnapshotChunk) -> None:
        """Send a snapshot chunk, waiting for room on its lane. The leader limits how many are under way."""
        raft_id = RaftId(message.to)
        bulk = RaftBulk(raft_id, (encode(message),), self._me.raft_id, self._me.address)
        while (peer := self._peers.get(raft_id)) is not None and peer.ref is not None:
            if peer.ref.offer(bulk):
                return
            await trio.sleep(CHUNK_RETRY_S)


def _prepared(link: PeerLink) -> str:
    """Open the connection that forwarded calls will need if this peer leads next. Returns why not when the link has
    ended."""
    try:
        link.connection(Lane.CALLS)
    except SwarmError as error:  # a process that was suspended may find that its new link is already gone
        return error.text
    return ""


def _wrong_node(member: RaftPeer, address: str, link: PeerLink) -> str:
    if member.node_id and link.peer.node_id != member.node_id:
        return f"node {link.peer.node_id} answers at {address}, not {member.node_id}"
    return ""
