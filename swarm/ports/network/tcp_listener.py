"""Opens the TCP listener for HTTP clients."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from swarm.ports.network.host_names import resolve_host
from swarm.ports.network.net import DialError


@asynccontextmanager
async def listen_tcp(host: str, port: int) -> AsyncIterator[trio.SocketListener]:
    """Listen on a single address for the duration of the context, preferring IPv4 if `host` is a name. May raise
    `DialError`.
    """
    address = await resolve_host(host)
    if not address:
        raise DialError(f"cannot listen on {host}, port {port}: cannot resolve {host}")
    try:
        (listener,) = await trio.open_tcp_listeners(port, host=address)
    except OSError as error:
        raise DialError(
            f"cannot listen on {address}, port {port}: {error.strerror or error}; choose another address with --http"
        ) from error
    async with listener:
        yield listener
