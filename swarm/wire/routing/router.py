"""Routes each message to a local actor or to the leader. It is the only way from a link to a mailbox.

    Incoming                 a call of a peer, until it is answered, refused or given up (wire/calls.py)
       │  Router.handle      checks the tag, who may send it, where it is answered, and the kind of call
    Arrival                  the call, and who counts as its sender
       ├── answered here ──────────> LocalDelivery       decoded, into the actor's mailbox
       │                                  │  ^
       │        this node leads no more   v  │   this node leads by now
       └── answered by the leader ─> LeaderForwarding    undecoded, over a link, one hop at most

Both answer the `Incoming`. Callers on this node go the same way through `local`. A refusal crosses the wire as code, text
and details. A bug crosses as INTERNAL with an incident number, under which the log has the traceback. The router never
waits; work that waits runs as a task in its nursery. The node that answers a request reports it to its `AuditTrail`.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextlib import asynccontextmanager
from typing import Any, Protocol, TypeAlias

import trio

import swarm
from swarm.ca.identity import ANONYMOUS, Peer, PeerRole
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError
from swarm.runtime.context import localize
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.wire.authorize import NOT_HERE, authorize
from swarm.wire.calls import AnyLink, Incoming
from swarm.wire.codec import decode_message
from swarm.wire.mux.frames import CALL_NAMES, TELL, FrameError, peer_of
from swarm.wire.registry import NODES, At, WireMessage, by_tag
from swarm.wire.routing.audit_rules import AUDITED, DENIALS_ONLY, INTERNAL, Operation, describe_request
from swarm.wire.routing.audit_trail import AuditTrail
from swarm.wire.routing.delivery import Arrival, LocalDelivery
from swarm.wire.routing.forwarding import LeaderForwarding, about
from swarm.wire.routing.link import Link
from swarm.wire.routing.routed_ref import RoutedRef

log = logging.getLogger(__name__)

LEADER_LINK_S = 10.0
"""Seconds to find the leader for callers without a deadline (streams, tells)."""

WORKER_TEXT = "this node is a worker; only managers answer for the whole cluster: run the command on one"


LeaderLink: TypeAlias = Callable[[], Awaitable[Link]]


class PeopleGate(Protocol):
    """Decides what people may ask for."""

    def admit(self, peer: Peer, message: Any) -> Callable[[Any], Any]:
        """What to make of each answer before the person sees it. Raises DENIED."""
        ...


class _Nobody:
    def admit(self, peer: Peer, message: Any) -> Callable[[Any], Any]:
        raise SwarmError(ErrorCode.DENIED, "only managers know who may use the cluster")


NOBODY = _Nobody()


class Router:
    """A node's router. Created by `open_router`, or directly with a nursery for waiting calls."""

    def __init__(self, nursery: trio.Nursery, entropy: Entropy) -> None:
        self.me: Peer = ANONYMOUS
        """This node as its certificate describes it; set whenever that changes."""
        self.removed: Container[str] = frozenset()
        """Ids of nodes that were removed from the cluster. All their messages are refused."""
        self.people: PeopleGate = NOBODY
        """Asked for each message of somebody outside the cluster."""
        self.audit = AuditTrail(nursery)
        self._nursery = nursery
        self._entropy = entropy
        self._actors: dict[str, LocalRef] = {}
        self._leading: Callable[[], bool] | None = None
        self._leader_link: LeaderLink | None = None
        self._leader = LeaderForwarding(nursery, self)
        self._here = LocalDelivery(
            nursery, self._leader.forward, self.audit, lambda chain: localize(chain, self.me.node_id)
        )

    # --- what is here -----------------------------------------------------------------------------------------------
    def register(self, name: str, ref: LocalRef) -> None:
        """Send messages for `name` to `ref` from now on."""
        self._actors[name] = ref
        self._leader.retry()

    def unregister(self, name: str) -> None:
        """Refuse messages for `name` from now on."""
        self._actors.pop(name, None)

    def manage(self, leading: Callable[[], bool], leader_link: LeaderLink) -> None:
        """Make this node a manager. `leading` says whether it leads now; `leader_link` returns a link to the leader.

        Without a leader, `leader_link` raises `NoLeader`, another `SwarmError` (NOT_LEADER, UNAVAILABLE) or
        `DialError`.
        """
        self._leading, self._leader_link = leading, leader_link
        self._leader.retry()

    def unmanage(self) -> None:
        """This node is no longer a manager."""
        self._leading = self._leader_link = None
        self.people = NOBODY
        self.audit.explain_full_log = None
        self._leader.retry()

    def leader_moved(self, address: str) -> None:
        """The manager at `address` is now the leader; empty when no leader is known. Waiting callers look for it again.

        Calls that went to other managers get `FAREWELL_S` more to be answered.
        """
        self._leader.leader_moved(address)

    @property
    def finds_leaders(self) -> bool:
        """Whether this node is a manager, which knows the leader sooner or later."""
        return self._leader_link is not None

    @property
    def leading(self) -> bool:
        """Whether this node is the leader."""
        return self._leading is not None and self._leading()

    def local(self, to: str) -> RoutedRef:
        """The actor `to` for callers on this node: the local one, or the leader's for messages that only it answers.

        Callers act as this node (its id and role), and are authorized as they would be over a link.
        """
        return RoutedRef(self, to)

    def own(self, name: str) -> LocalRef | None:
        """This node's own actor, without authorization. None when it is not running."""
        return self._actors.get(name)

    def actor(self, declared: WireMessage) -> LocalRef:
        """The local actor that handles a message. Raises UNAVAILABLE, which says what is missing."""
        actor = self._actors.get(declared.to)
        if actor is not None:
            return actor
        is_here = declared.at is At.NODE or self.me.role is PeerRole.MANAGER
        text = "this node is starting or stopping" if is_here else WORKER_TEXT
        raise SwarmError(ErrorCode.UNAVAILABLE, text, about(declared))

    async def leader_link(self, declared: WireMessage) -> Link:
        """A link to the leader. Raises NOT_LEADER or UNAVAILABLE, which say why there is none."""
        if self._leader_link is None:
            starting = self.me.role is PeerRole.MANAGER
            text = "this manager is starting: no leader has been elected yet" if starting else WORKER_TEXT
            raise SwarmError(ErrorCode.NOT_LEADER, text, about(declared))
        try:
            with trio.fail_after(LEADER_LINK_S):
                return await self._leader_link()
        except (DialError, trio.TooSlowError) as error:
            text = f"the leader cannot be reached: {error or 'no answer in time'}"
            raise SwarmError(ErrorCode.UNAVAILABLE, text, about(declared)) from error

    # --- what peers ask ---------------------------------------------------------------------------------------------
    def handle(self, incoming: Incoming) -> None:
        """Answer a peer's call, now or later."""
        try:
            self._route(incoming)
        except SwarmError as refusal:
            incoming.fail(refusal)
        # The border to peers: a bug here must not end the other calls of the link.
        except Exception as bug:
            incoming.fail(self.incident(bug, incoming.open.tag))

    def incident(self, bug: Exception, tag: str) -> SwarmError:
        """The error that the peer receives for a bug. The log has the traceback under the same number."""
        number = self._entropy.new()[:10]
        log.error("incident %s while answering %s", number, tag, exc_info=bug)
        text = (
            f"a bug kept this from being answered; the log of node {self.me.node_id} has the details: incident {number}"
        )
        return SwarmError(ErrorCode.INTERNAL, text, {"incident": number, "message": tag})

    def _route(self, incoming: Incoming) -> None:
        opened = incoming.open
        declared = by_tag(opened.tag) or _among_all(opened.tag)
        if declared is None:
            text = f"no message {opened.tag!r} is known here (swarm {swarm.__version__}): the asker's version is newer"
            hint = (
                f"upgrade node {self.me.node_id}; if you already did, restart its daemon there: swarm stop, then "
                "swarm up --detach"
            )
            raise SwarmError(ErrorCode.INVALID, text, {"hint": hint})
        forwarded, address = None, incoming.link.remote_address
        if opened.caller is not None:
            try:
                forwarded, address = peer_of(opened.caller)
            except FrameError as error:
                raise SwarmError(ErrorCode.INVALID, f"{opened.tag}: {error}") from None
        try:
            peer = authorize(declared, incoming.link.peer, forwarded, self.me.cluster_id, self.removed)
        except SwarmError as refusal:
            self._record_unauthorized(declared, incoming.link, refusal)
            raise
        if opened.kind not in declared.kinds:
            raise SwarmError(ErrorCode.INVALID, f"{opened.tag} cannot be sent as {CALL_NAMES[opened.kind]}")
        may_move = declared.at is At.LEADER and forwarded is None
        arrival = Arrival(declared, incoming, peer, address, self.incident, may_move)
        if declared.at is At.LEADER and not self.leading and not _asks_for_stale(declared, opened.body):
            if forwarded is not None:
                raise SwarmError(ErrorCode.NOT_LEADER, "this manager is no longer the leader", about(declared))
            self._leader.forward(arrival)
        else:
            self.deliver(arrival)

    def deliver(self, arrival: Arrival) -> None:
        """Deliver to this node's own actor."""
        actor = self.actor(arrival.declared)
        declared = arrival.declared
        try:
            arrival.message = decode_message(declared, arrival.incoming.open.body)
            if arrival.peer.role is PeerRole.PERSON and PeerRole.ANONYMOUS not in declared.roles:
                arrival.veil = self.people.admit(arrival.peer, arrival.message)
            first = None
            if declared.tag in AUDITED:
                arrival.audited_caller = None  # of an earlier delivery, before the leadership moved and came back
                arrival.audited_caller, first = self.audit.begin(arrival.caller, declared.tag, arrival.message)
        except SwarmError as refusal:
            self.audit.end(arrival.caller, declared.tag, arrival.message, refusal)
            raise
        # A manager passes a drill of itself on to another one, after it has recorded who asked for it.
        is_relayed = declared.at is At.MANAGER and arrival.peer.role is PeerRole.MANAGER
        if first is None or is_relayed:
            self._here.deliver(arrival, actor)
        else:
            self._nursery.start_soon(self._record_then_deliver, arrival, first)

    async def _record_then_deliver(self, arrival: Arrival, operation: Operation) -> None:
        incoming = arrival.incoming
        try:
            await self.audit.record_first(arrival.caller, operation)
            if not incoming.done:
                self._here.deliver(arrival, self.actor(arrival.declared))
        except SwarmError as refusal:
            self.audit.end(arrival.caller, arrival.declared.tag, arrival.message, refusal)
            incoming.fail(refusal)
        except Exception as bug:  # the border to peers, as in `handle`
            incoming.fail(self.incident(bug, incoming.open.tag))

    def _record_unauthorized(self, declared: WireMessage, link: AnyLink, refusal: SwarmError) -> None:
        """Record a message that the peer's certificate does not allow.

        Not so the routine traffic of a daemon that was removed or demoted: it retries until it learns of that.
        """
        if refusal.text == NOT_HERE and declared.tag in DENIALS_ONLY:
            return  # a command tries some reads at the node first, and then falls back to the user's machine
        is_routine = link.peer.role is PeerRole.MANAGER or link.peer.node_id in self.removed or TELL in declared.kinds
        if not (declared.tag in INTERNAL and link.peer.role in NODES and is_routine):
            self.audit.record_refusal(link.caller, describe_request(declared.tag, None), refusal)


def _asks_for_stale(declared: WireMessage, body: bytes) -> bool:
    """Whether the caller accepts this manager's own state, which may be old."""
    return declared.may_be_stale and bool(decode_message(declared, body).stale)


@asynccontextmanager
async def open_router(entropy: Entropy) -> AsyncIterator[Router]:
    """A router whose waiting calls end with this context."""
    async with trio.open_nursery() as nursery:
        router = Router(nursery, entropy)
        try:
            yield router
        finally:
            router.audit.disconnect()
            nursery.cancel_scope.cancel()


def _among_all(tag: str) -> WireMessage | None:
    """The declaration of a message that nothing here has needed yet. Workers know all, to say who answers them."""
    import swarm.wire.messages.all  # noqa: F401

    return by_tag(tag)
