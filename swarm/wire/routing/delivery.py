"""Delivers calls from peers to the mailboxes of this node's actors, and sends the replies back."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Generic, TypeAlias, TypeVar

import trio
from attrs import define

from swarm.ca.identity import Peer
from swarm.runtime.cell import Call
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.ref import Caller, Chain
from swarm.wire.calls import AnyLink, IncomingCall
from swarm.wire.codec import encode_reply
from swarm.wire.errors import to_peer_error
from swarm.wire.mux.frames import OFFER, STREAM, TELL
from swarm.wire.registry import WireMessage
from swarm.wire.routing.audit_trail import AuditTrail

T = TypeVar("T")
BugReporter: TypeAlias = Callable[[Exception, str], SwarmError]
"""A function that logs a bug, given the exception and the message's tag, and returns the error to send to the peer."""


def redact_nothing(reply: Any) -> Any:
    """Return the reply unchanged, for callers who may see all of it."""
    return reply


@define(eq=False)
class AuthorizedCall:
    """An incoming call that has passed authorization."""

    declared: WireMessage
    incoming: IncomingCall
    peer: Peer
    """The effective sender: the peer itself, or the original caller if a manager forwarded the call."""
    address: str
    """The host:port of the sender."""
    incident: BugReporter
    may_move: bool
    """Whether to forward the call to the leader if this node turns out not to be the leader."""
    message: Any = None
    """The decoded body. Set only if the call is for an actor on this node."""
    veil: Callable[[Any], Any] = redact_nothing
    """The function that redacts a reply or error, removing what the sender may not see."""
    audited_caller: Caller | None = None
    """The `Caller` that `AuditTrail.start_request` returned for this call."""

    @property
    def caller(self) -> Caller:
        """The sender's identity for actors."""
        if self.audited_caller is not None:
            return self.audited_caller
        link = self.incoming.link
        if self.peer is link.peer:
            return link.caller
        peer = self.peer
        return Caller(
            peer.node_id,
            peer.role.value,
            peer.cluster_id,
            self.address,
            credential=peer.credential,
            login_name=peer.login_name,
        )

    def encode_result(self, reply: Any) -> bytes:
        """Redact and encode a reply or stream item. If encoding fails, raise a `SwarmError` that can be sent to the
        peer in place of the reply.
        """
        try:
            return encode_reply(self.declared, self.veil(reply))
        except SwarmError:
            raise
        # The actor returned a value of an undeclared type. That is the actor's bug and must not break the link.
        except Exception as bug:
            raise self.incident(bug, self.declared.tag) from None


class LocalDelivery:
    """Puts calls into the mailboxes of this node's actors. Messages from one link to one actor stay in order.

    `forward` receives leader-only calls when the local actor reports that this node is no longer the leader.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        forward: Callable[[AuthorizedCall], None],
        audit: AuditTrail,
        localize: Callable[[Sequence[str]], Chain],
    ) -> None:
        """Initialize the local delivery. `localize` rewrites the chain of callers in a peer's call into the form that
        this node uses.
        """
        self._nursery = nursery
        self._forward = forward
        self._audit = audit
        self._localize = localize
        self._queues: dict[tuple[AnyLink, LocalRef], deque[AuthorizedCall]] = {}
        """The calls that are queued, by link and actor, because an earlier `tell` call is waiting for space in the
        actor's mailbox.
        """

    def deliver(self, authorized_call: AuthorizedCall, actor: LocalRef) -> None:
        """Deliver the call now, or queue it behind earlier calls from the same link."""
        incoming, kind, key = (
            authorized_call.incoming,
            authorized_call.incoming.open.kind,
            (authorized_call.incoming.link, actor),
        )
        if kind == OFFER:
            actor.offer(authorized_call.message, caller=authorized_call.caller)
        elif (line := self._queues.get(key)) is not None:
            # An earlier tell is blocked on this mailbox, so queue behind it to preserve the order.
            line.append(authorized_call)
        elif kind != TELL:
            self._deliver_request(authorized_call, actor)
        elif actor.offer(authorized_call.message, caller=authorized_call.caller):
            incoming.answer()
        else:
            self._queues[key] = deque([authorized_call])
            self._nursery.start_soon(self._drain_queue, key)

    def _deliver_request(self, authorized_call: AuthorizedCall, actor: LocalRef) -> None:
        incoming, caller = authorized_call.incoming, authorized_call.caller
        chain = self._localize(incoming.open.chain)
        if incoming.open.kind == STREAM:
            window = max(1, incoming.open.window)
            outflow: RemoteSink[Any] = RemoteSink(authorized_call, self._audit)
            outflow.forget = actor.deliver_stream(
                authorized_call.message, outflow, caller=caller, chain=chain, window=window
            )
            incoming.on_cancel(outflow.run_cleanup)
            return
        settle = partial(self._send_reply, authorized_call)
        call = actor.deliver(
            authorized_call.message, caller=caller, deadline=incoming.deadline, chain=chain, on_done=settle
        )
        incoming.on_cancel(call.abandon)

    def _send_reply(self, authorized_call: AuthorizedCall, call: Call[Any]) -> None:
        """Send the actor's reply to the peer."""
        incoming, error = authorized_call.incoming, call.error
        self._audit.finish_request(call.caller, authorized_call.declared.tag, authorized_call.message, error)
        if error is None:
            try:
                incoming.answer(authorized_call.encode_result(call.value))
            except SwarmError as refusal:
                incoming.fail(refusal)
        elif authorized_call.may_move and error.code is ErrorCode.NOT_LEADER and not incoming.done:
            self._forward(authorized_call)
        else:
            incoming.fail(authorized_call.veil(to_peer_error(error, was_started=call.has_started)))

    async def _drain_queue(self, key: tuple[AnyLink, LocalRef]) -> None:
        """Deliver the queued calls from one link to one actor, in order. The queue starts with a `tell` call that is
        waiting for space in the actor's mailbox.
        """
        line, actor = self._queues[key], key[1]
        try:
            while line:
                arrival = line[0]
                try:
                    if arrival.incoming.open.kind != TELL:
                        self._deliver_request(arrival, actor)
                    elif not arrival.incoming.done:
                        await actor.tell(arrival.message, caller=arrival.caller)
                        arrival.incoming.answer()
                except SwarmError as refusal:
                    arrival.incoming.fail(refusal)
                line.popleft()
        finally:
            del self._queues[key]


class RemoteSink(Generic[T]):
    """The sending end of a stream to the peer, as a `runtime.ref.Sink`.

    The reader's window applies directly: an offer without credit is rejected immediately, as for a local reader. There
    is no task between the actor and the connection's outbox.
    """

    __slots__ = ("_arrival", "_audit", "_ended", "_has_items", "_incoming", "forget")

    def __init__(self, authorized_call: AuthorizedCall, audit: AuditTrail) -> None:
        self._arrival = authorized_call
        self._audit = audit
        self._has_items = False
        self._incoming = authorized_call.incoming
        self._ended = False
        self.forget: Callable[[], None] = _do_nothing
        """The cleanup function that is called once when either side ends the stream."""

    @property
    def closed(self) -> bool:
        """Whether either side has ended the stream."""
        return self._incoming.done

    def offer(self, item: T) -> bool:
        self._has_items = True
        if not self._incoming.connection.mux.get_credit(self._incoming.number):
            return False
        try:
            return self._incoming.offer(self._arrival.encode_result(item))
        except SwarmError as refusal:
            self.fail(refusal)
            return False

    async def send(self, item: T) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._has_items = True
        try:
            body = b"" if self._incoming.done else self._arrival.encode_result(item)
        except SwarmError as refusal:
            self.fail(refusal)
        if self._incoming.done:
            raise trio.BrokenResourceError("the stream is closed")
        await self._incoming.send(body)

    def close(self) -> None:
        self._mark_ended()
        self._incoming.answer()

    def fail(self, error: SwarmError) -> None:
        # a stream that fails after its first item is not a rejected request
        if not self._has_items and not self._incoming.done:
            self._audit.finish_request(self._arrival.caller, self._arrival.declared.tag, self._arrival.message, error)
        self._mark_ended()
        self._incoming.fail(self._arrival.veil(error))

    def on_close(self, callback: Callable[[], None]) -> None:
        if not self._ended:
            self._incoming.on_cancel(callback)

    def _mark_ended(self) -> None:
        if not self._incoming.done:
            self._ended = True
            self.run_cleanup()

    def run_cleanup(self) -> None:
        """Run `forget` once, and drop it to break the reference cycle."""
        forget, self.forget = self.forget, _do_nothing
        forget()


def _do_nothing() -> None:
    """Do nothing. This replaces `forget` once the stream has ended."""
