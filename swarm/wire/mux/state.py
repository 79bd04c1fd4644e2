"""The states, limits and errors of a multiplexer. `mux.py` has the table that uses them."""

from __future__ import annotations

from enum import Enum

from attrs import frozen


@frozen
class MuxLimits:
    """What one connection may hold at most."""

    calls: int = 4096
    """Open calls of one side. The next one is refused with MAILBOX_FULL."""
    held_bytes: int = 64 * 1024 * 1024
    """Bytes of the peer's unanswered calls and of unread stream items."""
    outbox_bytes: int = 512 * 1024
    """Above this `has_room` is false: callers wait, offers are dropped. Four batches keep a fast link busy."""
    outbox_bytes_max: int = 128 * 1024 * 1024
    """Answers and items are never refused, so a peer that leaves this much unread is disconnected."""


LIMITS = MuxLimits()


class ProtocolError(Exception):
    """The peer broke the protocol, and the connection cannot be used further.

    The text names the state and the frame.
    """


class MuxClosed(Exception):
    """The connection has ended; the text says why."""


class TooManyCalls(Exception):
    """Too many of our calls are open on this connection: the peer would refuse another."""


class MuxState(Enum):
    """The state of the connection (the first three), or of a call as this side sees it."""

    NEW = "before hello"
    UP = "up"
    OVER = "over"

    WAITING = "our call, not answered"
    READING = "our stream"
    CANCELLED = "our call, cancelled, its end still to come"
    OURS_GONE = "our call, ended"
    OURS_UNUSED = "a call of ours that was never made"
    SERVING = "the peer's call, not answered"
    FEEDING = "the peer's stream"
    THEIRS_GONE = "the peer's call, ended"
    THEIRS_UNUSED = "a call of the peer that is new"

    __hash__ = object.__hash__
    """States are looked up for each frame, and an enum's own hash is a call in Python."""


class OpenCall:
    """The counters of one open call. Bodies are not kept here."""

    __slots__ = ("bytes", "credit", "number", "state", "taken", "window")

    def __init__(self, number: int, state: MuxState, window: int, size: int) -> None:
        self.number = number
        self.state = state
        self.window = window
        self.credit = window
        """Items that the sending side may still send. Both sides count it, and it is never negative."""
        self.taken = 0
        """Items consumed since the last Credit that we sent."""
        self.bytes = size
        """Bytes held for the call: the request's body, or unread items."""


WINDOW_MAX = 65536
"""Largest window and credit that is accepted; a peer that sends more is faulty."""
