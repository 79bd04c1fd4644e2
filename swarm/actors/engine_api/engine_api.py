"""Serves Docker's Engine API on Unix sockets of this machine, for as long as its daemon runs.

What answers changes when the machine creates, joins or leaves a cluster, and when a locked manager gets its key. The
sockets and their connections stay, since clients keep a connection for many requests, and most of these are for the
engine. Each request is answered by what is there when it arrives.

One socket is for programs of this machine, the other for containers that mount the engine's socket. Anyone who can open
one of them can become root on this machine, as with the engine's own socket. Only the files' modes and groups protect
them.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio
from attrs import evolve, frozen

from swarm.actors.context import ManagerContext, NodeContext, NodePorts
from swarm.actors.engine_api.audit import record_engine_request
from swarm.actors.engine_api.cluster.client import ClusterClient, operator_login
from swarm.actors.engine_api.dispatch import Front, Recorder
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.remote_containers import Elsewhere
from swarm.actors.serving import Serving, Socket
from swarm.ca.identity import PeerRole
from swarm.http.routes import NOT_FOUND, Route
from swarm.http.server import Server
from swarm.http.values import Answer, HttpRequest, Refusal
from swarm.ports.network.net import DialError
from swarm.ports.storage.paths import CONTAINERS_SOCKET, DOCKER_SOCKET_NAME, NO_SOCKET
from swarm.ports.storage.state_dir import StateDir
from swarm.wire.local import find_login

log = logging.getLogger(__name__)


@frozen
class SocketPlace:
    """Where the API is served."""

    path: str
    group: str = ""
    """Its members may open the socket too."""
    in_containers: bool = False
    """Whether the socket is for containers, which mount its directory."""


def socket_of_programs(state: StateDir, chosen: str, group: str) -> tuple[SocketPlace, ...]:
    """The socket for this machine's programs; none if that is turned off."""
    if chosen == NO_SOCKET:
        return ()
    return (SocketPlace(chosen or str(state.path(DOCKER_SOCKET_NAME)), group),)


class _LocalServer(Server):
    """Notes who is behind each connection, for the audit log and the history of services."""

    async def take(self, stream: trio.abc.HalfCloseableStream) -> None:
        operator_login.set(find_login(stream.socket) if isinstance(stream, trio.SocketStream) else "")
        await super().take(stream)


class DockerApi:
    """The API of one daemon. `nursery` runs its connections."""

    def __init__(self, ports: NodePorts, nursery: trio.Nursery) -> None:
        self._ports = ports
        self._nursery = nursery
        self.engine = EngineBackend(ports.dial_engine)
        self._front = Front(self.engine, self._job, ports.clock)
        self._serving = Serving(_LocalServer(self._front.answer), self._job, "Docker's API is not served")
        self._sockets: dict[SocketPlace, Socket] = {}
        self.cluster: ClusterClient
        """Of the node that is or was served last."""
        self.changed = trio.Event()
        """Set when something else answers, or the daemon ends. Then there is a new event."""

    async def show(
        self,
        places: Iterable[SocketPlace],
        routes: Iterable[Route],
        state: Callable[[], str],
        unknown: Refusal = NOT_FOUND,
        own: Iterable[Route] = (),
        elsewhere: Callable[[HttpRequest], Awaitable[Answer | None]] | None = None,
        record: Recorder | None = None,
    ) -> DialError | None:
        """Answer with these routes from now on, at these places; see `Front`. Returns why the first place cannot be used;
        it is tried again every few seconds."""
        self._front.show(routes, state, unknown, own, elsewhere, record)
        wanted = dict.fromkeys(places)
        for place in self._sockets.keys() - wanted.keys():
            await self._serving.close(self._sockets.pop(place))
        for place in wanted:
            if place not in self._sockets:
                self._sockets[place] = Socket(partial(self._open, place))
                await self._serving.open(self._sockets[place])
        self._report_change()
        return next((self._sockets[place].failure for place in wanted), None)

    async def end(self) -> None:
        """Close the sockets after the last answers."""
        self._report_change()
        await self._serving.end()

    def _report_change(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    def _open(self, place: SocketPlace) -> Any:
        if place.in_containers:
            return self._ports.open_containers_socket(place.path)
        return self._ports.open_docker_socket(place.path, place.group)

    def _job(self, function: Callable[..., Any], *args: Any) -> trio.CancelScope:
        scope = trio.CancelScope()
        self._nursery.start_soon(_within, scope, function, *args)
        return scope


async def _within(scope: trio.CancelScope, function: Callable[..., Any], *args: Any) -> None:
    with scope:
        try:
            await function(*args)
        except Exception:  # this supervises connections: a bug in one of them does not end the daemon
            log.exception("a job of Docker's API has failed")


@asynccontextmanager
async def open_docker_api(ports: NodePorts) -> AsyncGenerator[DockerApi, None]:
    """The API of a daemon that runs as long as the context. It has no socket before `DockerApi.show`."""
    async with trio.open_nursery() as nursery:
        api = DockerApi(ports, nursery)
        yield api
        await api.end()
        nursery.cancel_scope.cancel()


async def show_cluster(
    api: DockerApi,
    node: NodeContext,
    find_manager: Callable[[], ManagerContext | None],
    continue_alone: Callable[[], None],
    own: Sequence[Route] = (),
) -> None:
    """Serve the API of a node. If the path or its group was given with this start and cannot be used, raises `DialError`.
    Otherwise the node runs without the API until it can be used. `own` are paths beside Docker's, such as `/metrics`."""
    file = node.file
    places = socket_of_programs(node.state, file.docker_socket, file.docker_group)
    if places and file.serves_containers:
        places += (SocketPlace(str(node.state.path(CONTAINERS_SOCKET)), in_containers=True),)

    def state() -> str:
        return "active/manager" if node.router.me.role is PeerRole.MANAGER else "active/worker"

    api.cluster = ClusterClient(node, find_manager, lambda: api.changed, lambda: api.cluster, continue_alone)
    elsewhere = Elsewhere(api.cluster, api.engine)
    record = partial(record_engine_request, elsewhere, api.cluster)
    failure = await api.show(
        places, cluster_routes(api.cluster), state, own=own, elsewhere=elsewhere.answer, record=record
    )
    if failure is not None and (node.config.docker_socket or node.config.docker_group):
        # Forget the options of this start, so that a mistyped one does not make the next start fail too.
        path = "" if node.config.docker_socket else file.docker_socket
        group = "" if node.config.docker_group else file.docker_group
        node.learn(evolve(file, docker_socket=path, docker_group=group))
        raise failure


def cluster_routes(cluster: ClusterClient) -> Iterator[Route]:
    """The paths that the cluster answers. What their handlers need is loaded for the first request: most nodes never
    get one.

    `/info`, `/networks` and `/events` are answered here for the cluster alone. `dispatch.py` adds the engine's part. A
    handler may raise `SwarmError`, which becomes a status (`refusals.py`).
    """
    from swarm.actors.engine_api.cluster.csi_volumes import Volumes
    from swarm.actors.engine_api.cluster.event_stream import events
    from swarm.actors.engine_api.cluster.logs import Logs
    from swarm.actors.engine_api.cluster.reads import Reads
    from swarm.actors.engine_api.cluster.service_writes import ServiceWrites
    from swarm.actors.engine_api.cluster.writes import Writes

    writes = ServiceWrites(cluster), Writes(cluster), Volumes(cluster)
    for group in (Reads(cluster), *writes, Logs(cluster)):
        yield from group.routes()
    yield Route("GET", "/events", partial(events, cluster))
