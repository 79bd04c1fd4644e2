"""Maps cluster errors to Docker API status codes. Pure.

Clients depend on the status, and some on the text. For example, Ansible retries an update if the error contains `update
out of sequence`, and detects a node that is not a manager by status 503.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from swarm.http.values import HttpRejection
from swarm.runtime.errors import ErrorCode, SwarmError

OUT_OF_SEQUENCE_MESSAGE = "update out of sequence"
HTTP_STATUS_BY_ERROR_CODE = {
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
"""The HTTP status for each error code. Any other error is a 500."""
NO_SWARM_REJECTION = HttpRejection(503, "This node is not part of a swarm")
"""The response when a node that is not in a cluster is asked to leave."""


@contextmanager
def prefix_docker_error(text: str, code: ErrorCode) -> Iterator[None]:
    """Return a context manager that prefixes the message of any error that has this code with `text`. Clients match on
    `text`, which is Docker's wording. The original, more helpful message follows it.
    """
    try:
        yield
    except SwarmError as error:
        if error.code is not code:
            raise
        raise SwarmError(code, f"{text}: {error.text}", error.details) from None


def to_http_rejection(error: SwarmError) -> HttpRejection:
    """Convert a cluster error to an HTTP error response, appending its hint."""
    text = error.text
    if error.code is ErrorCode.OUT_OF_DATE:
        text = f"{OUT_OF_SEQUENCE_MESSAGE}: {text}"
    if hint := error.details.get("hint"):
        text = f"{text}; {hint}"
    return HttpRejection(HTTP_STATUS_BY_ERROR_CODE.get(error.code, 500), text)
