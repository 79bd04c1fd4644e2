"""Calls of peers to the actors of this node: the way into a mailbox, and the way of the answers back."""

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
from swarm.wire.calls import AnyLink, Incoming
from swarm.wire.codec import encode_reply
from swarm.wire.errors import for_peer
from swarm.wire.mux.frames import OFFER, STREAM, TELL
from swarm.wire.registry import WireMessage
from swarm.wire.routing.audit_trail import AuditTrail

T = TypeVar("T")
Incident: TypeAlias = Callable[[Exception, str], SwarmError]
"""Logs a bug and returns what the peer may know of it. Takes the message's tag."""


def as_it_is(answer: Any) -> Any:
    """The answer, for callers who may see all of it."""
    return answer


@define(eq=False)
class Arrival:
    """A call from a peer that may be answered."""

    declared: WireMessage
    incoming: Incoming
    peer: Peer
    """Who counts as its sender: the peer itself, or the one on whose behalf a manager forwards the call."""
    address: str
    """host:port of the sender."""
    incident: Incident
    may_move: bool
    """Whether it goes on to the leader if this node turns out not to lead."""
    message: Any = None
    """The decoded body, for an actor of this node."""
    veil: Callable[[Any], Any] = as_it_is
    """Removes what the sender may not see from a reply or an error."""
    audited_caller: Caller | None = None
    """The caller as the audit trail has prepared it."""

    @property
    def caller(self) -> Caller:
        """The sender as actors see it."""
        if self.audited_caller is not None:
            return self.audited_caller
        link = self.incoming.link
        if self.peer is link.peer:
            return link.caller
        return Caller(self.peer.node_id, self.peer.role.value, self.peer.cluster_id, self.address)

    def encoded(self, answer: Any) -> bytes:
        """An answer, or an item of a stream. Raises the `SwarmError` for the peer if it cannot be sent."""
        try:
            return encode_reply(self.declared, self.veil(answer))
        except SwarmError:
            raise
        # A value of a type that the message does not declare: the actor's bug, not the link's.
        except Exception as bug:
            raise self.incident(bug, self.declared.tag) from None


class LocalDelivery:
    """Puts calls into the mailboxes of this node's actors. Messages from one link to one actor stay in order.

    `forward` takes calls that only the leader answers, when the actor here says that it leads no more.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        forward: Callable[[Arrival], None],
        audit: AuditTrail,
        localize: Callable[[Sequence[str]], Chain],
    ) -> None:
        """`localize` returns the chain of callers as this node sees it."""
        self._nursery = nursery
        self._forward = forward
        self._audit = audit
        self._localize = localize
        self._lines: dict[tuple[AnyLink, LocalRef], deque[Arrival]] = {}
        """Calls that wait behind a tell which has found its mailbox full."""

    def deliver(self, arrival: Arrival, actor: LocalRef) -> None:
        """Deliver the call, now or when its turn has come."""
        incoming, kind, key = arrival.incoming, arrival.incoming.open.kind, (arrival.incoming.link, actor)
        if kind == OFFER:
            actor.offer(arrival.message, caller=arrival.caller)
        elif (line := self._lines.get(key)) is not None:
            line.append(arrival)
        elif kind != TELL:
            self._hand_over(arrival, actor)
        elif actor.offer(arrival.message, caller=arrival.caller):
            incoming.answer()
        else:
            self._lines[key] = deque([arrival])
            self._nursery.start_soon(self._serve_line, key)

    def _hand_over(self, arrival: Arrival, actor: LocalRef) -> None:
        incoming, caller = arrival.incoming, arrival.caller
        chain = self._localize(incoming.open.chain)
        if incoming.open.kind == STREAM:
            window = max(1, incoming.open.window)
            outflow: Outflow[Any] = Outflow(arrival, self._audit)
            outflow.forget = actor.deliver_stream(arrival.message, outflow, caller=caller, chain=chain, window=window)
            incoming.on_cancel(outflow.gone)
            return
        settle = partial(self._settle, arrival)
        call = actor.deliver(arrival.message, caller=caller, deadline=incoming.deadline, chain=chain, on_done=settle)
        incoming.on_cancel(call.give_up)

    def _settle(self, arrival: Arrival, call: Call[Any]) -> None:
        """Pass on the actor's answer."""
        incoming, error = arrival.incoming, call.error
        self._audit.end(call.caller, arrival.declared.tag, arrival.message, error)
        if error is None:
            try:
                incoming.answer(arrival.encoded(call.value))
            except SwarmError as refusal:
                incoming.fail(refusal)
        elif arrival.may_move and error.code is ErrorCode.NOT_LEADER and not incoming.done:
            self._forward(arrival)
        else:
            incoming.fail(arrival.veil(for_peer(error, begun=call.begun)))

    async def _serve_line(self, key: tuple[AnyLink, LocalRef]) -> None:
        """Deliver tells that found the mailbox full, in order with the link's later messages to the same actor."""
        line, actor = self._lines[key], key[1]
        try:
            while line:
                arrival = line[0]
                try:
                    if arrival.incoming.open.kind != TELL:
                        self._hand_over(arrival, actor)
                    elif not arrival.incoming.done:
                        await actor.tell(arrival.message, caller=arrival.caller)
                        arrival.incoming.answer()
                except SwarmError as refusal:
                    arrival.incoming.fail(refusal)
                line.popleft()
        finally:
            del self._lines[key]


class Outflow(Generic[T]):
    """The sending end of a stream to the peer, as a `runtime.ref.Sink`.

    The window is the reader's own: an offer without credit is refused at once, as for a reader on this node. No task stands
    between the actor and the connection's outbox.
    """

    __slots__ = ("_arrival", "_audit", "_ended", "_has_items", "_incoming", "forget")

    def __init__(self, arrival: Arrival, audit: AuditTrail) -> None:
        self._arrival = arrival
        self._audit = audit
        self._has_items = False
        self._incoming = arrival.incoming
        self._ended = False
        self.forget: Callable[[], None] = _nothing
        """Called once when the stream is over, whichever side ended it."""

    @property
    def closed(self) -> bool:
        """Whether either side has ended the stream."""
        return self._incoming.done

    def offer(self, item: T) -> bool:
        self._has_items = True
        if not self._incoming.connection.mux.credit(self._incoming.number):
            return False
        try:
            return self._incoming.offer(self._arrival.encoded(item))
        except SwarmError as refusal:
            self.fail(refusal)
            return False

    async def send(self, item: T) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._has_items = True
        try:
            body = b"" if self._incoming.done else self._arrival.encoded(item)
        except SwarmError as refusal:
            self.fail(refusal)
        if self._incoming.done:
            raise trio.BrokenResourceError("the stream is closed")
        await self._incoming.send(body)

    def close(self) -> None:
        self._end()
        self._incoming.answer()

    def fail(self, error: SwarmError) -> None:
        if not self._has_items and not self._incoming.done:  # a stream that breaks later was not refused
            self._audit.end(self._arrival.caller, self._arrival.declared.tag, self._arrival.message, error)
        self._end()
        self._incoming.fail(self._arrival.veil(error))

    def on_close(self, callback: Callable[[], None]) -> None:
        if not self._ended:
            self._incoming.on_cancel(callback)

    def _end(self) -> None:
        if not self._incoming.done:
            self._ended = True
            self.gone()

    def gone(self) -> None:
        """Run `forget` once, and drop it to break the reference cycle."""
        forget, self.forget = self.forget, _nothing
        forget()


def _nothing() -> None:
    """Stands in for `forget` once the stream is over."""
