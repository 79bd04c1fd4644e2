"""Defines the context that a handler receives with its message: the caller, the deadline, and a way to reply later."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import LOCAL_CALLER, NO_CHAIN, NO_DEADLINE, Caller, Chain, Sink

R = TypeVar("R")
T = TypeVar("T")


class Later(Generic[R]):
    """A deferred reply. Complete it once, from any turn or job of the actor."""

    __slots__ = ()

    @property
    def done(self) -> bool:
        """True if the call has been replied to, failed or canceled. Replying then has no effect."""
        raise NotImplementedError

    def answer(self, value: R) -> None:
        """Send `value` to the caller as the reply."""
        raise NotImplementedError

    def fail(self, error: SwarmError) -> None:
        """Reject the request with `error`."""
        raise NotImplementedError

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Run `callback` if the caller cancels, or immediately if it already has."""
        raise NotImplementedError


class Turn(Generic[R]):
    """The context passed to `Message` and `Request` handlers."""

    __slots__ = ("caller", "deadline")

    def __init__(self, caller: Caller, deadline: float = NO_DEADLINE) -> None:
        self.caller = caller
        self.deadline = deadline
        """The `trio.current_time()` at which the caller times out, or infinity for a one-way message."""

    @property
    def chain(self) -> Chain:
        """The paths of the actors whose turns are blocked waiting for this turn."""
        return NO_CHAIN

    def defer(self) -> Later[R]:
        """Defer the reply and return a `Later` for sending it. The handler's return value is then ignored.

        Raises `TypeError` for a one-way message.
        """
        raise TypeError("a one-way message has no reply to defer")


LOCAL_TURN: Turn[Any] = Turn(LOCAL_CALLER)
"""The turn shared by all one-way messages from this node."""


class StreamTurn(Generic[T]):
    """The context passed to `Subscribe` handlers, with the subscriber's identity and the sink for the items."""

    __slots__ = ("caller", "chain", "deadline", "sink", "window")

    def __init__(self, caller: Caller, chain: Chain, sink: Sink[T], window: int) -> None:
        self.caller = caller
        self.chain = chain
        self.sink = sink
        self.window = window
        """The number of items that are buffered for a slow reader."""
        self.deadline = NO_DEADLINE
