"""Accepts connections and serves each with an `HttpServerConnection`."""

from __future__ import annotations

import logging
from typing import NoReturn

import trio

from swarm.http.exchange import HttpLimits, HttpServerConnection, PendingResponses
from swarm.http.values import Handler, HandlerResult, HttpRejection, HttpRequest, rejection_to_response

log = logging.getLogger(__name__)

EXCESS_CONNECTIONS_MAX = 100
"""The maximum number of excess connections that are answered with 503 at one time once the connection limit is reached.
Further connections are closed without a response.
"""


class HttpServer:
    """An HTTP/1.1 server. Callers pass in the listeners, so one handler can serve several of them."""

    def __init__(self, handler: Handler, limits: HttpLimits | None = None) -> None:
        self._handler = handler
        self._limits = limits if limits is not None else HttpLimits()
        self._open_count = 0
        self._pending = PendingResponses()

    async def serve(
        self, listener: trio.abc.Listener[trio.abc.HalfCloseableStream], connections: trio.Nursery | None = None
    ) -> NoReturn:
        """Accept connections until canceled. Cancellation also closes the open connections, unless they run in the
        `connections` nursery.
        """
        await trio.serve_listeners(self.serve_connection, [listener], handler_nursery=connections)

    async def wait_for_pending_responses(self) -> None:
        """Wait until every request has been answered. Streaming responses are not waited for."""
        await self._pending.wait()

    async def serve_connection(self, stream: trio.abc.HalfCloseableStream) -> None:
        """Serve the requests on one connection until it closes. An unexpected error is logged and closes only this
        connection.
        """
        self._open_count += 1
        try:
            if self._open_count > self._limits.connections + EXCESS_CONNECTIONS_MAX:
                await stream.aclose()
                return
            handler = self._handler if self._open_count <= self._limits.connections else self._reject_excess_connection
            await HttpServerConnection(stream, handler, self._limits, self._pending).run()
        except Exception:
            log.exception("unexpected error while serving an HTTP connection")
        finally:
            self._open_count -= 1

    async def _reject_excess_connection(self, request: HttpRequest) -> HandlerResult:
        text = f"too many connections: {self._limits.connections} are open; close some connections and try again"
        return rejection_to_response(HttpRejection(503, text)).copy_with_headers(("Connection", "close"))
