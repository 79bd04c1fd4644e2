"""Reads the engine's streaming responses: events and container output.

One thread reads a response, and any thread may interrupt it. An interrupt only wakes the reading thread. That thread
always closes the connection itself, no matter why reading stopped, so no connection is left for the garbage collector
to close.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from swarm.executors.base import ExecutorError

if TYPE_CHECKING:
    from docker import APIClient
    from requests import Response


class InterruptibleStream:
    """A sequence of streaming responses that one thread reads with `open_response`. Any thread may call `interrupt` at
    any time.
    """

    def __init__(self) -> None:
        self._response: Response | None = None
        self._is_ended = False

    @contextmanager
    def open_response(self, api: APIClient, path: str, parameters: Mapping[str, Any]) -> Iterator[Response]:
        """Request `path` and yield the streaming response. Blocks until the engine starts to respond.

        Raises `ExecutorError` if the engine rejects the request.
        """
        url = f"{api.base_url}/v{api.api_version}{path}"
        # A connection whose response was interrupted must not be reused.
        headers = {"Connection": "close"}
        response = api.get(url, params=parameters, stream=True, timeout=(api.timeout, None), headers=headers)
        try:
            if not response.ok:
                raise ExecutorError(f"the Docker Engine refused: {_extract_error_message(response)}")
            self._response = response
            if self._is_ended:  # `interrupt` was called before the response arrived
                _interrupt_response(response)
            yield response
        finally:
            response.close()

    def interrupt(self) -> None:
        """Make the reading thread see the end of the response. Safe to call after the response has ended."""
        self._is_ended = True
        if self._response is not None:
            _interrupt_response(self._response)


def _extract_error_message(response: Response) -> str:
    """Return the message from the engine's error response, or the HTTP status if it has none."""
    try:
        return str(response.json()["message"])
    except (ValueError, KeyError, TypeError):
        return f"{response.status_code} {response.reason}"


def _interrupt_response(response: Response) -> None:
    from docker.types import CancellableStream

    try:
        CancellableStream(iter(()), response).close()  # finds the socket inside the SDK's response
    except (OSError, AttributeError):
        pass  # the response has just been fully read and no longer has a socket
