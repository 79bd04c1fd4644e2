"""The states, limits and errors of a multiplexer. The transition table that uses them is in `mux.py`."""

from __future__ import annotations

from enum import Enum

from swarm.classes import frozen


@frozen
class MuxLimits:
    """The resource limits of one connection."""

    calls: int = 4096
    """The maximum number of open calls per side. Further calls are rejected with MAILBOX_FULL."""
    held_bytes: int = 64 * 1024 * 1024
    """The maximum total size of unanswered incoming calls and unread stream items."""
    outbox_bytes: int = 512 * 1024
    """The outbox size above which callers wait and offers are dropped. Four batches are enough to keep a fast link busy."""
    outbox_bytes_max: int = 128 * 1024 * 1024
    """The outbox size at which the peer is disconnected. This hard limit is needed because replies and stream items are
    queued even when the outbox is full.
    """


DEFAULT_MUX_LIMITS = MuxLimits()


class ProtocolError(Exception):
    """The peer violated the protocol, so the connection can no longer be used.

    The message names the state and the frame.
    """


class MuxClosed(Exception):
    """The connection is closed. The message gives the reason."""


class TooManyCalls(Exception):
    """Too many outgoing calls are open on this connection, so the peer would reject a new call."""


class MuxState(Enum):
    """The state of the connection (the first three members), or of a call as seen from this side."""

    NEW = "before hello"
    UP = "up"
    OVER = "over"

    WAITING = "our call, not answered"
    READING = "our stream"
    CANCELLED = "our call, cancelled, awaiting the peer's final frame"
    OURS_GONE = "our call, ended"
    OURS_UNUSED = "our call, never opened"
    SERVING = "the peer's call, not answered"
    FEEDING = "the peer's stream"
    THEIRS_GONE = "the peer's call, ended"
    THEIRS_UNUSED = "the peer's call, not opened yet"

    __hash__ = object.__hash__
    """Hash by identity, for speed. A state is looked up for every frame, and the default hash of an enum is a slower
    Python-level call.
    """


class OpenCall:
    """The counters of one open call. Bodies are not kept here."""

    __slots__ = ("bytes", "credit", "number", "state", "taken", "window")

    def __init__(self, number: int, state: MuxState, window: int, size: int) -> None:
        self.number = number
        self.state = state
        self.window = window
        self.credit = window
        """The number of items that the sender may still send. Both sides track it, and it is never negative."""
        self.taken = 0
        """The number of items consumed since this side last sent a Credit."""
        self.bytes = size
        """The number of bytes held for the call: the request body, or unread items."""


STREAM_WINDOW_MAX = 65536
"""The maximum window size and credit of a stream, in items. A peer that sends a larger value is faulty."""
