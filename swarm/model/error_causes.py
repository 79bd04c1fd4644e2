"""Names the causes of errors that a caller must tell apart, although they share an `ErrorCode`."""

from __future__ import annotations

from enum import StrEnum

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.released_phrases import ReleasedPhrase

CAUSE_DETAIL = "cause"
"""The key in `SwarmError.details` for an `ErrorCause` value."""
INTERRUPTION_DETAIL = "interruption"
"""The key in `SwarmError.details` for what interrupted a request whose outcome is unknown."""


class ErrorCause(StrEnum):
    """The cause of an error. The values are part of the protocol."""

    UNKNOWN_MESSAGE = "unknown-message"
    OLDER_MANAGER = "older-manager"
    NO_SUCH_SERVICE = "no-such-service"
    NODE_REMOVED = "node-removed"
    """The caller's node is on the list of removed nodes."""
    NOT_A_MEMBER = "not-a-member"
    """The store has no record of the caller's node."""
    CLOSED_LOCALLY = "closed-locally"
    """This node closed the link, for a reason that concerns only the peer."""
    NO_QUORUM = "no-quorum"
    NO_LEASE = "no-lease"
    OUTCOME_UNKNOWN = "outcome-unknown"
    DATABASE_LOSS = "database-loss"
    """The change would take a service's database away, and the user has not chosen that."""

    @property
    def details(self) -> dict[str, str]:
        """The `SwarmError.details` that report this cause."""
        return {CAUSE_DETAIL: self.value}


def has_cause(error: SwarmError, cause: ErrorCause) -> bool:
    """Return True if the error has this cause."""
    return find_cause(error) is cause


def find_cause(error: SwarmError) -> ErrorCause | None:
    """Return the error's cause, or None if it has none that this version knows."""
    if CAUSE_DETAIL in error.details:
        return next((cause for cause in ErrorCause if cause == error.details[CAUSE_DETAIL]), None)
    return _parse_released_cause(error.code, error.text)


def _parse_released_cause(code: ErrorCode, text: str) -> ErrorCause | None:
    """Return the cause of an error from a node before protocol version 13, which reports it only in the text."""
    is_unknown = text.startswith(ReleasedPhrase.UNKNOWN_MESSAGE) or ReleasedPhrase.UNKNOWN_STACK_MESSAGE in text
    matches = {
        ErrorCause.UNKNOWN_MESSAGE: code is ErrorCode.INVALID and is_unknown,
        ErrorCause.OLDER_MANAGER: code is ErrorCode.PRECONDITION and ReleasedPhrase.OLDER_VERSION in text,
        ErrorCause.NO_SUCH_SERVICE: code is ErrorCode.NOT_FOUND and text.startswith(ReleasedPhrase.NO_SUCH_SERVICE),
        ErrorCause.NODE_REMOVED: ReleasedPhrase.NODE_REMOVED in text,
        ErrorCause.NOT_A_MEMBER: ReleasedPhrase.NOT_A_MEMBER in text,
        ErrorCause.NO_QUORUM: ReleasedPhrase.NO_QUORUM in text,
        ErrorCause.OUTCOME_UNKNOWN: ReleasedPhrase.OUTCOME_UNKNOWN in text,
    }
    return next((cause for cause, is_match in matches.items() if is_match), None)


def describe_interruption(error: SwarmError) -> str:
    """Return the error message for an ended stream. Omit its warning about retries, which applies only to writes."""
    return error.details.get(INTERRUPTION_DETAIL) or error.text.partition(f"; {ReleasedPhrase.OUTCOME_UNKNOWN}")[0]
