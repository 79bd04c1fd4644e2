"""Errors that callers receive.

A `SwarmError` travels to the caller, on this node or another; the actor that raised it lives on.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from swarm.model.errors import ErrorCode as ErrorCode
from swarm.model.errors import SwarmError as SwarmError


class ActorDied(SwarmError):
    """The actor has ended; whether it acted on the message is unknown."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.ACTOR_DIED, text)


class ActorCrashed(ActorDied):
    """The actor ended through a bug, not through a stop."""


class AskTimeout(SwarmError):
    """No answer in time; whether the request was acted on is unknown."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.TIMEOUT, text)


class WouldDeadlock(SwarmError):
    """The call would wait for an actor that already waits for the caller."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.WOULD_DEADLOCK, text)


class ScopeEnded(SwarmError):
    """The scope is stopping or was cancelled, and starts nothing more."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, f"scope {path} no longer starts anything: {reason}")


class ActorFailed(Exception):
    """An actor crashed too often to be restarted. Its scope ends with this error, whose cause is the crash."""

    def __init__(self, path: str, text: str) -> None:
        super().__init__(text)
        self.path = path


def flatten_errors(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a group and its subgroups, in order. Any other exception is returned by itself."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [leaf for member in error.exceptions for leaf in flatten_errors(member)]


def find_refusal(error: BaseException) -> SwarmError | None:
    """Return the first `SwarmError` if the exception is one, or is a group of nothing else.

    A nursery wraps even a single exception in a group, which `except SwarmError` does not catch. A group that also holds a bug or
    a cancellation gives None, so that neither is lost.
    """
    errors = flatten_errors(error)
    refusals = [each for each in errors if isinstance(each, SwarmError)]
    return refusals[0] if len(refusals) == len(errors) else None


@contextmanager
def unwrapping_refusals() -> Iterator[None]:
    """Raise a group that consists of `SwarmError`s as the first of them."""
    try:
        yield
    except ExceptionGroup as group:
        if (refusal := find_refusal(group)) is None:
            raise
        raise refusal from refusal.__cause__
