"""The error for a refused request, and its codes.

They are in the lowest layer so that the pure decisions in `plan` can raise them. `runtime/errors.py` exports them too,
together with the errors of actors.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum


class ErrorCode(StrEnum):
    """Kinds of refusal that callers can tell apart. The values are stable on the wire."""

    INVALID = "invalid"
    """The request itself is wrong; a retry does not help."""
    NOT_FOUND = "not-found"
    EXISTS = "exists"
    OUT_OF_DATE = "out-of-date"
    """The object has changed since the caller read it; read it again and repeat."""
    DENIED = "denied"
    PRECONDITION = "precondition"
    """Not possible in the cluster's present state; the text names the obstacle."""
    NOT_LEADER = "not-leader"
    """This manager is not the leader; details may hold `leader`, the leader's address."""
    UNAVAILABLE = "unavailable"
    """No answer is possible now (no leader, no quorum, a lost peer); a later retry may help."""
    TIMEOUT = "timeout"
    OVERRUN = "overrun"
    """The subscriber was too slow; subscribe again."""
    ACTOR_DIED = "actor-died"
    """The actor has ended. Peers see this code only for bugs; an actor that its node stopped is UNAVAILABLE to them."""
    WOULD_DEADLOCK = "would-deadlock"
    MAILBOX_FULL = "mailbox-full"
    INTERNAL = "internal"
    """A bug. Details hold `incident`, the id under which the log has the traceback."""


class SwarmError(Exception):
    """A refusal: a code, a sentence that says what was refused, why and what to do, and details."""

    def __init__(self, code: ErrorCode, text: str, details: Mapping[str, str] | None = None) -> None:
        super().__init__(text)
        self.code = code
        self.text = text
        self.details: dict[str, str] = dict(details or {})

    def __repr__(self) -> str:
        return f"SwarmError({self.code.value}: {self.text})"
