"""Serves the Docker Engine API on this host's Unix sockets for as long as the daemon runs.

The handlers change when the host creates, joins or leaves a cluster, and when a locked manager is unlocked. The sockets
and their connections stay open, since clients reuse a connection for many requests, most of which are for the engine.
Each request goes to the handlers that are current when it arrives.

One socket is for local programs, and the other for containers that mount the engine's socket. As with the engine's own
socket, anyone who can open either of them can become root on this host. They are protected only by their file mode and
group.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio
from attrs import evolve

from swarm.actors.context import ManagerContext, NodeContext, NodePorts
from swarm.actors.engine_api.audit import record_engine_request
from swarm.actors.engine_api.cluster.client import ClusterClient, operator_login
from swarm.actors.engine_api.dispatch import ApiDispatcher, RequestAuditor
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.remote_containers import RemoteContainers
from swarm.actors.serving import HttpListeners, ServedSocket
from swarm.ca.identity import PeerRole
from swarm.classes import frozen
from swarm.http.routes import NOT_FOUND, Route
from swarm.http.server import HttpServer
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest
from swarm.ports.network.net import DialError
from swarm.ports.storage.paths import CONTAINERS_SOCKET, DOCKER_SOCKET_DISABLED, DOCKER_SOCKET_NAME
from swarm.ports.storage.state_dir import StateDir
from swarm.wire.local import find_peer_login_name

log = logging.getLogger(__name__)


@frozen
class SocketConfig:
    """The path and access settings of a socket on which the API is served."""

    path: str
    group: str = ""
    """The Unix group whose members may also open the socket."""
    in_containers: bool = False
    """Whether the socket is for containers, which mount its directory."""


def choose_host_socket(state: StateDir, configured_path: str, group: str) -> tuple[SocketConfig, ...]:
    """Return a 1-tuple with the configuration of the Docker API socket for local programs, or an empty tuple if that
    socket is disabled.
    """
    if configured_path == DOCKER_SOCKET_DISABLED:
        return ()
    return (SocketConfig(configured_path or str(state.path(DOCKER_SOCKET_NAME)), group),)


class _UserTrackingHttpServer(HttpServer):
    """An HTTP server that records the OS user behind each connection, for the audit log and service history."""

    async def serve_connection(self, stream: trio.abc.HalfCloseableStream) -> None:
        operator_login.set(find_peer_login_name(stream.socket) if isinstance(stream, trio.SocketStream) else "")
        await super().serve_connection(stream)


class DockerApi:
    """The Docker API server of one daemon. Its connections run in `nursery`."""

    def __init__(self, ports: NodePorts, nursery: trio.Nursery) -> None:
        self._ports = ports
        self._nursery = nursery
        self.engine = EngineBackend(ports.dial_engine)
        self._dispatcher = ApiDispatcher(self.engine, self._start_job, ports.clock)
        self._listeners = HttpListeners(
            _UserTrackingHttpServer(self._dispatcher.handle_request), self._start_job, "cannot serve the Docker API"
        )
        self._sockets: dict[SocketConfig, ServedSocket] = {}
        self.cluster: ClusterClient
        """The cluster client for the node that the API currently serves, or that it served most recently."""
        self.changed = trio.Event()
        """An event that is set when the handlers change or the daemon exits. It is then replaced by a new event."""

    async def serve_routes(
        self,
        socket_configs: Iterable[SocketConfig],
        routes: Iterable[Route],
        get_swarm_state: Callable[[], str],
        unknown_route_response: HttpRejection = NOT_FOUND,
        extra_routes: Iterable[Route] = (),
        forward_remote: Callable[[HttpRequest], Awaitable[HandlerResult | None]] | None = None,
        audit_request: RequestAuditor | None = None,
    ) -> DialError | None:
        """Serve the given routes on the given sockets from now on. See `ApiDispatcher.set_routes` for the arguments.

        If the first socket cannot be opened, return the error, and keep trying to open the socket every few seconds.
        """
        self._dispatcher.set_routes(
            routes, get_swarm_state, unknown_route_response, extra_routes, forward_remote, audit_request
        )
        configs = dict.fromkeys(socket_configs)
        for config in self._sockets.keys() - configs.keys():
            await self._listeners.close(self._sockets.pop(config))
        for config in configs:
            if config not in self._sockets:
                self._sockets[config] = ServedSocket(partial(self._open_socket, config))
                await self._listeners.open(self._sockets[config])
        self._notify_handlers_changed()
        return next((self._sockets[config].failure for config in configs), None)

    async def close(self) -> None:
        """Close the sockets once the pending responses are sent."""
        self._notify_handlers_changed()
        await self._listeners.shut_down()

    def _notify_handlers_changed(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    def _open_socket(self, config: SocketConfig) -> Any:
        if config.in_containers:
            return self._ports.open_containers_socket(config.path)
        return self._ports.open_docker_socket(config.path, config.group)

    def _start_job(self, function: Callable[..., Any], *args: Any) -> trio.CancelScope:
        scope = trio.CancelScope()
        self._nursery.start_soon(_run_supervised, scope, function, *args)
        return scope


async def _run_supervised(scope: trio.CancelScope, function: Callable[..., Any], *args: Any) -> None:
    with scope:
        try:
            await function(*args)
        except Exception:  # a bug in one connection must not crash the daemon
            log.exception("a Docker API job failed")


@asynccontextmanager
async def open_docker_api(ports: NodePorts) -> AsyncGenerator[DockerApi, None]:
    """Run the Docker API server for the duration of the context. It has no sockets until `DockerApi.serve_routes` is
    called.
    """
    async with trio.open_nursery() as nursery:
        api = DockerApi(ports, nursery)
        yield api
        await api.close()
        nursery.cancel_scope.cancel()


async def serve_cluster_api(
    api: DockerApi,
    node: NodeContext,
    find_manager: Callable[[], ManagerContext | None],
    force_new_cluster: Callable[[], None],
    extra_routes: Sequence[Route] = (),
) -> None:
    """Serve the Docker API for a node that is in a cluster. `extra_routes` holds routes such as `/metrics`.

    Raises `DialError` if a socket path or group that was specified for this start is unusable. After any other failure,
    the node runs without the API until the socket can be opened.
    """
    file = node.file
    socket_configs = choose_host_socket(node.state, file.docker_socket, file.docker_group)
    if socket_configs and file.serves_docker_api_to_containers:
        socket_configs += (SocketConfig(str(node.state.path(CONTAINERS_SOCKET)), in_containers=True),)

    def get_swarm_state() -> str:
        return "active/manager" if node.router.me.role is PeerRole.MANAGER else "active/worker"

    api.cluster = ClusterClient(node, find_manager, lambda: api.changed, lambda: api.cluster, force_new_cluster)
    elsewhere = RemoteContainers(api.cluster, api.engine)
    record = partial(record_engine_request, elsewhere, api.cluster)
    failure = await api.serve_routes(
        socket_configs,
        build_cluster_routes(api.cluster, api.engine),
        get_swarm_state,
        extra_routes=extra_routes,
        forward_remote=elsewhere.forward_request,
        audit_request=record,
    )
    if failure is not None and (node.config.docker_socket or node.config.docker_group):
        # Forget the options of this start, so that a mistyped one does not make the next start fail too.
        path = "" if node.config.docker_socket else file.docker_socket
        group = "" if node.config.docker_group else file.docker_group
        node.save_best_effort(evolve(file, docker_socket=path, docker_group=group))
        raise failure


def build_cluster_routes(cluster: ClusterClient, engine: EngineBackend) -> Iterator[Route]:
    """Yield the routes that the cluster handles. The handlers are imported lazily on the first request, because most
    nodes never receive a request.

    For `/info`, `/networks` and `/events`, these routes return only the cluster's part, and `dispatch.py` adds the
    engine's. A handler may raise `SwarmError`, which `refusals.py` maps to an HTTP status.
    """
    from swarm.actors.engine_api.cluster.csi_volumes import CsiVolumeHandlers
    from swarm.actors.engine_api.cluster.event_stream import stream_events
    from swarm.actors.engine_api.cluster.logs import LogHandlers
    from swarm.actors.engine_api.cluster.reads import LoggedTasks, ReadHandlers
    from swarm.actors.engine_api.cluster.service_writes import ServiceWriteHandlers
    from swarm.actors.engine_api.cluster.writes import WriteHandlers

    writes = ServiceWriteHandlers(cluster, engine), WriteHandlers(cluster), CsiVolumeHandlers(cluster)
    logged = LoggedTasks()
    for group in (ReadHandlers(cluster, logged), *writes, LogHandlers(cluster, logged)):
        yield from group.routes()
    yield Route("GET", "/events", partial(stream_events, cluster))
