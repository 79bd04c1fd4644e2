"""The events that a multiplexer derives from the peer's frames, for the connection that drives it."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

from swarm.wire.mux.frames import Hello, Open


class HelloReceived(NamedTuple):
    """The peer's Hello has arrived, so calls can be sent."""

    hello: Hello


class CallOpened(NamedTuple):
    """The peer has opened a call. The receiver must answer, end or fail `call`, unless it is a one-way `offer`."""

    call: int
    open: Open


class CallAnswered(NamedTuple):
    """The reply to an outgoing ask or tell has arrived."""

    call: int
    body: bytes


class CallFailed(NamedTuple):
    """An outgoing call was rejected or has failed."""

    call: int
    code: str
    text: str
    details: dict[str, str]


class ItemArrived(NamedTuple):
    """The next item of a subscribed stream has arrived. Call `Mux.mark_consumed` once it is consumed."""

    call: int
    body: bytes


class StreamEnded(NamedTuple):
    """A subscribed stream has ended normally."""

    call: int


class CallCancelled(NamedTuple):
    """The peer has canceled its call. The Fail frame that ends the call is already in the outbox."""

    call: int
    reason: str


class CreditGranted(NamedTuple):
    """The peer has granted credit for more items on a stream that this side sends."""

    call: int


class PongReceived(NamedTuple):
    """The peer has replied to a ping."""

    number: int


class LaneRequested(NamedTuple):
    """The accepting side has asked the dialer to open this lane."""

    lane: str


class GoAwayReceived(NamedTuple):
    """The peer is closing the connection for the given reason. All outgoing calls have ended."""

    reason: str
    cause: str = ""
    """An `ErrorCause` value, or empty."""


MuxEvent: TypeAlias = (
    HelloReceived
    | CallOpened
    | CallAnswered
    | CallFailed
    | ItemArrived
    | StreamEnded
    | CallCancelled
    | CreditGranted
    | PongReceived
    | LaneRequested
    | GoAwayReceived
)
