"""The actor `web`: serves this node's own pages at a TCP port, if it was started with `--http`.

A new group of paths is a class with the method `routes`, and joins the others in `node_routes`. A handler may raise
`SwarmError`, which becomes a status as in Docker's API. That API itself is not served there: any user of any machine may
reach the port, and its clients can become root.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial

from attrs import evolve

from swarm.actors.context import NodeContext, NodePorts
from swarm.actors.engine_api.refusals import refusal_of
from swarm.actors.serving import Serving, Socket
from swarm.actors.web.guard import refusal_of_stranger
from swarm.actors.web.health import Health
from swarm.actors.web.metrics import Scrapes
from swarm.http.routes import Route, Routes
from swarm.http.server import Server
from swarm.http.values import Answer, HttpRequest, Refusal
from swarm.ports.storage.node_file import NodeFile
from swarm.runtime.actor import Actor
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Ref
from swarm.wire.addresses import split_address
from swarm.wire.messages.node import NodeStatusView


def node_routes(read_status: Callable[[], Awaitable[NodeStatusView]], metrics: Ref) -> Sequence[Route]:
    """The paths that every node serves, on Docker's socket and on the port of `swarm up --http`. `metrics` is the actor."""
    groups = (Health(read_status), Scrapes(metrics))
    return [route for group in groups for route in group.routes()]


class Pages:
    """Answers those who ask at a node's HTTP port."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._routes = Routes(routes)
        self._names: frozenset[str] = frozenset()

    async def find_names(self, file: NodeFile, ports: NodePorts) -> None:
        """Learn the node's own names, which requests may use."""
        hosts = [split_address(address)[0] for address in (file.http, file.advertise) if address]
        found = (*hosts, file.hostname, ports.hostname(), await ports.full_hostname())
        self._names = frozenset(name.lower() for name in found if name)

    async def answer(self, request: HttpRequest) -> Answer:
        refusal = refusal_of_stranger(request, self._names)
        if refusal is not None:
            return refusal
        found = self._routes.find(request)
        if isinstance(found, Refusal):
            return found
        try:
            return await found.handler(found.request)
        except SwarmError as error:
            return refusal_of(error)


class Web(Actor):
    """Serves the routes at the node's HTTP address. If that was given with this start and cannot be used, starting raises
    `DialError`. Otherwise the node starts without it, and tries again."""

    def __init__(self, node: NodeContext, routes: Sequence[Route]) -> None:
        self._node = node
        self._pages = Pages(routes)
        self._socket = Socket(partial(node.ports.open_http, node.file.http))
        self._serving = Serving(Server(self._pages.answer), self.job, "metrics and pages have no port")

    async def started(self) -> None:
        """Open the port."""
        await self._pages.find_names(self._node.file, self._node.ports)
        await self._serving.open(self._socket)
        if self._socket.failure is not None and self._node.config.http:
            self._node.learn(evolve(self._node.file, http=""))  # so that a mistyped one does not end the next start too
            raise self._socket.failure

    async def stopping(self) -> None:
        """Close the port after the last answers."""
        await self._serving.end()
