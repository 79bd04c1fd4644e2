"""A simulated internet: DNS records, and HTTP servers at IP addresses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias
from urllib.parse import urlsplit

import trio
from attrs import define, evolve, field

from swarm.plan.certificates.problems import CHALLENGE_PATH
from swarm.plan.ingress.proxy_state import ProxyState
from swarm.ports.network.internet import InternetError, InternetRequest, InternetResponse

Server: TypeAlias = Callable[[InternetRequest], Awaitable[InternetResponse]]


@define(eq=False)
class SimInternet:
    """An in-memory `ports.network.internet.Internet`."""

    records: dict[str, tuple[str, ...]] = field(factory=dict)
    """The addresses of each host name."""
    servers: dict[str, Server] = field(factory=dict)
    """The server at each IP address, or at each host name for requests without an address."""

    async def resolve(self, host: str) -> tuple[str, ...]:
        await trio.lowlevel.checkpoint()
        return self.records.get(host, ())

    async def send(self, request: InternetRequest) -> InternetResponse:
        await trio.lowlevel.checkpoint()
        server = self.servers.get(request.address or urlsplit(request.url).hostname or "")
        if server is None:
            raise InternetError("connection refused")
        response = await server(request)
        return evolve(response, body=response.body[: request.body_bytes_max])


def make_proxy_server(get_state: Callable[[], ProxyState | None]) -> Server:
    """Return a server that answers like a node's proxy. `get_state` returns None while the proxy is not running."""

    async def serve(request: InternetRequest) -> InternetResponse:
        url, state = urlsplit(request.url), get_state()
        is_secure = url.scheme == "https"
        if state is None or (not is_secure and (url.port or 80) != state.settings.http_port):
            raise InternetError("connection refused")
        site = state.sites.get(url.hostname or "")
        if site is None:
            return InternetResponse(404)
        if site.answers_challenges and state.settings.thumbprint and url.path.startswith(CHALLENGE_PATH):
            answer = f"{url.path.removeprefix(CHALLENGE_PATH)}.{state.settings.thumbprint}"
            return InternetResponse(200, body=answer.encode())
        if site.has_tls and not is_secure:
            return InternetResponse(308, {"location": f"https://{site.host}{url.path}"})
        return InternetResponse(200)

    return serve
