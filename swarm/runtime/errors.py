"""Defines the errors that callers of an actor receive.

A `SwarmError` is passed back to the caller, whether local or remote. The actor that raised it keeps running.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from swarm.model.errors import ErrorCode as ErrorCode
from swarm.model.errors import SwarmError as SwarmError


class ActorDied(SwarmError):
    """The actor has exited. It may or may not have acted on the message."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.ACTOR_DIED, text)


class ActorCrashed(ActorDied):
    """The actor exited because of a bug rather than a requested stop."""


class AskTimeout(SwarmError):
    """No reply arrived in time. The request may or may not have been acted on."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.TIMEOUT, text)


class WouldDeadlock(SwarmError):
    """The call would wait for an actor that is already waiting for the caller."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.WOULD_DEADLOCK, text)


class ScopeEnded(SwarmError):
    """The scope is stopping or was canceled, so it cannot start anything new."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, f"scope {path} is stopping and cannot start actors: {reason}")


class ActorFailed(Exception):
    """An actor exceeded its restart limit. Its scope exits with this error, whose cause is the last crash."""

    def __init__(self, path: str, text: str) -> None:
        super().__init__(text)
        self.path = path


def flatten_errors(error: BaseException) -> list[BaseException]:
    """Return the leaf exceptions of an exception group, in order. If `error` is not a group, return `[error]`."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [leaf for member in error.exceptions for leaf in flatten_errors(member)]


def find_swarm_error(error: BaseException) -> SwarmError | None:
    """Return the exception if it is a `SwarmError`, or the first leaf of a group that contains only `SwarmError`s.

    A nursery wraps even a single exception in a group, which `except SwarmError` does not catch. If the group also
    contains a bug or a cancellation, return None so that neither is swallowed.
    """
    errors = flatten_errors(error)
    refusals = [leaf for leaf in errors if isinstance(leaf, SwarmError)]
    return refusals[0] if len(refusals) == len(errors) else None


@contextmanager
def unwrap_swarm_errors() -> Iterator[None]:
    """Replace an exception group that contains only `SwarmError`s with the first of them."""
    try:
        yield
    except ExceptionGroup as group:
        if (refusal := find_swarm_error(group)) is None:
            raise
        raise refusal from refusal.__cause__
