"""Names the causes of errors that a command must tell apart, although they share an `ErrorCode`."""

from __future__ import annotations

from enum import StrEnum

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.released_phrases import ReleasedPhrase

CAUSE_DETAIL = "cause"
"""The key in `SwarmError.details` for an `ErrorCause` value."""


class ErrorCause(StrEnum):
    """The cause of an error. The values are part of the protocol."""

    UNKNOWN_MESSAGE = "unknown-message"
    OLDER_MANAGER = "older-manager"
    NO_SUCH_SERVICE = "no-such-service"


def has_cause(error: SwarmError, cause: ErrorCause) -> bool:
    """Return True if the error has this cause. An older node reports it only in the text."""
    if CAUSE_DETAIL in error.details:
        return error.details[CAUSE_DETAIL] == cause
    match error.code, cause:
        case ErrorCode.INVALID, ErrorCause.UNKNOWN_MESSAGE:
            return (
                error.text.startswith(ReleasedPhrase.UNKNOWN_MESSAGE)
                or ReleasedPhrase.UNKNOWN_STACK_MESSAGE in error.text
            )
        case ErrorCode.PRECONDITION, ErrorCause.OLDER_MANAGER:
            return ReleasedPhrase.OLDER_VERSION in error.text
        case ErrorCode.NOT_FOUND, ErrorCause.NO_SUCH_SERVICE:
            return error.text.startswith(ReleasedPhrase.NO_SUCH_SERVICE)
    return False
