"""Turns the cluster's errors into the API's statuses. Pure.

Clients depend on the status, and some on the text: Ansible repeats an update if the refusal contains `update out of
sequence`, and recognises a node that is not a manager by 503.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from swarm.http.values import Refusal
from swarm.runtime.errors import ErrorCode, SwarmError

OUT_OF_SEQUENCE = "update out of sequence"
STATUSES = {
    ErrorCode.INVALID: 400,
    ErrorCode.PRECONDITION: 400,
    ErrorCode.DENIED: 403,
    ErrorCode.NOT_FOUND: 404,
    ErrorCode.EXISTS: 409,
    ErrorCode.UNAVAILABLE: 503,
    ErrorCode.NOT_LEADER: 503,
    ErrorCode.TIMEOUT: 503,
    ErrorCode.ACTOR_DIED: 503,
    ErrorCode.MAILBOX_FULL: 503,
}
"""Every other error is 500."""
NO_SWARM = Refusal(503, "This node is not part of a swarm")
"""For a node that is to leave its cluster and has none."""


@contextmanager
def in_words_of_docker(text: str, code: ErrorCode) -> Iterator[None]:
    """Begins an error with this code with Docker's words for it, since programs look for them. Ours say what helps."""
    try:
        yield
    except SwarmError as error:
        if error.code is not code:
            raise
        raise SwarmError(code, f"{text}: {error.text}", error.details) from None


def refusal_of(error: SwarmError) -> Refusal:
    """The answer to a request that the cluster refused."""
    text = error.text
    if error.code is ErrorCode.OUT_OF_DATE:
        text = f"{OUT_OF_SEQUENCE}: {text}"
    if hint := error.details.get("hint"):
        text = f"{text}; {hint}"
    return Refusal(STATUSES.get(error.code, 500), text)
