"""Accepts connections and has each answered by an `Exchange`."""

from __future__ import annotations

import logging
from typing import NoReturn

import trio

from swarm.http.exchange import Exchange, Limits, Owed
from swarm.http.values import Answer, Handler, HttpRequest, Refusal, refusal_response

log = logging.getLogger(__name__)

REFUSED_MAX = 100
"""Connections past the limit that can get the answer 503 at the same time. Further ones are closed without an
answer."""


class Server:
    """An HTTP/1.1 server. Callers pass the listeners, so one handler can serve several."""

    def __init__(self, handler: Handler, limits: Limits | None = None) -> None:
        self._handler = handler
        self._limits = limits if limits is not None else Limits()
        self._open = 0
        self._owed = Owed()

    async def serve(
        self, listener: trio.abc.Listener[trio.abc.HalfCloseableStream], connections: trio.Nursery | None = None
    ) -> NoReturn:
        """Accept connections until cancelled. That also closes the open ones, unless they run in the nursery
        `connections`."""
        await trio.serve_listeners(self.take, [listener], handler_nursery=connections)

    async def answered(self) -> None:
        """Return when every request has its answer. Streams do not count."""
        await self._owed.wait()

    async def take(self, stream: trio.abc.HalfCloseableStream) -> None:
        """Answer the requests of one connection, until it ends. An unexpected error is logged and ends this connection
        alone."""
        self._open += 1
        try:
            if self._open > self._limits.connections + REFUSED_MAX:
                await stream.aclose()
                return
            handler = self._handler if self._open <= self._limits.connections else self._refuse
            await Exchange(stream, handler, self._limits, self._owed).run()
        except Exception:
            log.exception("a connection failed")
        finally:
            self._open -= 1

    async def _refuse(self, request: HttpRequest) -> Answer:
        text = f"{self._limits.connections} connections are open; close some, and repeat the request"
        return refusal_response(Refusal(503, text)).with_headers(("Connection", "close"))
