"""Converts errors to and from their wire form."""

from __future__ import annotations

from swarm.model.error_causes import CAUSE_DETAIL, INTERRUPTION_DETAIL, ErrorCause
from swarm.model.released_phrases import ReleasedPhrase
from swarm.runtime.errors import ActorCrashed, ActorDied, AskTimeout, ErrorCode, SwarmError, WouldDeadlock

OUTCOME_UNKNOWN_MESSAGE = f"{ReleasedPhrase.OUTCOME_UNKNOWN}: check before repeating it"


def make_outcome_unknown_error(
    interruption: str, details: dict[str, str] | None = None, code: ErrorCode = ErrorCode.UNAVAILABLE
) -> SwarmError:
    """Return the error for a request that was interrupted, and may or may not have taken effect."""
    details = {**(details or {}), **ErrorCause.OUTCOME_UNKNOWN.details, INTERRUPTION_DETAIL: interruption}
    return SwarmError(code, f"{interruption}; {OUTCOME_UNKNOWN_MESSAGE}", details)


def make_connection_error(text: str, cause: str) -> SwarmError:
    """Return the error for a call on a closed connection. `cause` is an `ErrorCause` value, or empty."""
    if cause == ErrorCause.OUTCOME_UNKNOWN:
        return make_outcome_unknown_error(text)
    return SwarmError(ErrorCode.UNAVAILABLE, text, {CAUSE_DETAIL: cause} if cause else None)


def error_from_wire(code: str, text: str, details: dict[str, str]) -> SwarmError:
    """Convert a peer's error reply to the exception class that a local actor would have raised."""
    for error_class in (ActorCrashed, AskTimeout, WouldDeadlock):
        error = error_class(text)
        if error.code == code:
            error.details.update(details)
            return error
    try:
        return SwarmError(ErrorCode(code), text, details)
    except ValueError:  # an error code from a newer version
        return SwarmError(ErrorCode.INTERNAL, f"{code}: {text}", details)


def to_peer_error(error: SwarmError, *, was_started: bool = False) -> SwarmError:
    """Convert an error into the form that is sent to a peer. Peers do not know about this node's actors, so an error
    about a stopped actor becomes an error saying that the node is stopping.

    `was_started` means that the actor had started handling the call, so the outcome is unknown.
    """
    if not isinstance(error, ActorDied):
        return error
    details = {"reason": error.text, **error.details}
    if isinstance(error, ActorCrashed):
        return make_outcome_unknown_error("a daemon component crashed (see the node's log)", details, error.code)
    text = "the node is stopping or is no longer the leader"
    if was_started:
        return make_outcome_unknown_error(text, details)
    return SwarmError(ErrorCode.UNAVAILABLE, text, {"hint": "try again", **details})
