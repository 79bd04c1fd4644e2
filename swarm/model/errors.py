"""Defines `SwarmError`, the exception for a rejected request, and its error codes.

These types are in the lowest layer so that the pure functions in `plan` can use them. `runtime/errors.py` re-exports
them along with the actor errors.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum


class ErrorCode(StrEnum):
    """The categories of error that callers can distinguish. The values are part of the wire protocol."""

    INVALID = "invalid"
    """The request is invalid, so retrying will not help."""
    NOT_FOUND = "not-found"
    EXISTS = "exists"
    OUT_OF_DATE = "out-of-date"
    """The object has changed since the caller read it. Read it again and retry."""
    DENIED = "denied"
    PRECONDITION = "precondition"
    """The cluster's current state does not allow the request. The message says why."""
    NOT_LEADER = "not-leader"
    """This manager is not the leader. The details may include `leader`, the leader's address."""
    UNAVAILABLE = "unavailable"
    """The request cannot be served right now (no leader, no quorum, or a lost peer). A later retry may succeed."""
    TIMEOUT = "timeout"
    OVERRUN = "overrun"
    """The subscriber fell too far behind and must resubscribe."""
    ACTOR_DIED = "actor-died"
    """The actor has exited. Remote peers see this code only after a bug. If the node stopped the actor deliberately,
    they see UNAVAILABLE instead.
    """
    WOULD_DEADLOCK = "would-deadlock"
    MAILBOX_FULL = "mailbox-full"
    INTERNAL = "internal"
    """An internal error (a bug). The details include `incident`, the ID under which the traceback was logged."""


class SwarmError(Exception):
    """An error that rejects a request. It has a code, optional details, and a message that says what failed, why, and
    what to do.
    """

    def __init__(self, code: ErrorCode, text: str, details: Mapping[str, str] | None = None) -> None:
        super().__init__(text)
        self.code = code
        self.text = text
        self.details: dict[str, str] = dict(details or {})

    def __repr__(self) -> str:
        return f"SwarmError({self.code.value}: {self.text})"
