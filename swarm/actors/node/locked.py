"""Waits for the unlock key of a locked manager, before any part of its node starts.

The key of the manager's certificate is encrypted too, since anyone who has it can act as a manager. So no agent runs
either: tasks keep running unsupervised, and the other nodes see this one as unreachable. The local sockets still serve
`swarm status`, `swarm unlock`, `swarm stop` and `docker swarm unlock`. Health checks are answered there and on the
node's HTTP port. An ingress node's proxy keeps its routes, and is restarted if it exits.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import trio
from attrs import evolve

import swarm
from swarm.actors.context import NodeConfig, NodePorts
from swarm.actors.engine_api.cluster.answers import wrap_json_handler
from swarm.actors.engine_api.engine_api import choose_host_socket
from swarm.actors.engine_api.refusals import prefix_docker_error, to_http_rejection
from swarm.actors.ingress.node_proxy import keep_proxy_running
from swarm.actors.node.fallback import FallbackHandler, build_inactive_swarm_info, serve_fallback, wait_for_any
from swarm.actors.node.host_resources import HostResources
from swarm.actors.node.locked_notice import send_locked_notices
from swarm.actors.web.health import HealthHandlers
from swarm.actors.web.web import HttpDispatcher
from swarm.ca.unlock_key import UnlockKeyError, parse_unlock_key
from swarm.docker_api.json_field import JsonField
from swarm.http.routes import Route
from swarm.http.server import HttpServer
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response
from swarm.model.features import VERSION
from swarm.model.ids import Instant
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import IncomingCall
from swarm.wire.codec import decode_message
from swarm.wire.messages.locks import UnlockNode
from swarm.wire.messages.node import LeaveCluster, NodeStatusView
from swarm.wire.registry import find_declaration_by_tag

log = logging.getLogger(__name__)

LOCKED_STATE_TEXT = "locked: waiting for the unlock key"
UNLOCK_HINT = "run `swarm unlock` and enter the key; to print the key, run `swarm unlock-key` on any unlocked manager"
MANAGER_LOCKED_ERROR = SwarmError(
    ErrorCode.PRECONDITION, "this manager is locked: waiting for the unlock key", {"hint": UNLOCK_HINT, "locked": "yes"}
)
DOCKER_LOCKED_REFUSAL = HttpRejection(
    503,
    'Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.',
)
WRONG_KEY_ERROR = SwarmError(
    ErrorCode.DENIED,
    "the unlock key does not match this manager",
    {
        "hint": "if the key was replaced while this manager was offline, enter the previous key; if that key is "
        "lost, use another manager to remove this node, then join the host again; see docs/access.md#lock-the-managers",
    },
)


class LockedHandler(FallbackHandler):
    """The handler for all requests while the manager is locked. It sets the `unlocked` event when it receives the
    correct unlock key.
    """

    def __init__(self, status: NodeStatusView, stop: trio.Event, resources: HostResources, entropy: Entropy) -> None:
        super().__init__(status, stop, MANAGER_LOCKED_ERROR)
        self._machine = resources
        self._entropy = entropy
        self.unlocked = trio.Event()

    def handle(self, incoming: IncomingCall) -> None:
        """Handle an unlock request, refuse a leave request, and pass any other request to the base class."""
        declared = find_declaration_by_tag(incoming.open.tag)
        if declared is not None and declared.cls is LeaveCluster:
            incoming.fail(self._make_leave_error())
            return
        if declared is None or declared.cls is not UnlockNode:
            super().handle(incoming)
            return
        try:
            self.unlock(decode_message(declared, incoming.open.body).key)
        except SwarmError as error:
            incoming.fail(error)
        else:
            incoming.answer()

    def unlock(self, key_text: str) -> None:
        """Unlock the manager. Raise INVALID if `key_text` is not an unlock key, or DENIED if it is the wrong key."""
        try:
            key = parse_unlock_key(key_text)
        except UnlockKeyError as error:
            raise SwarmError(ErrorCode.INVALID, str(error)) from None
        if not self._machine.state.vault.open(key, self._entropy):
            raise WRONG_KEY_ERROR
        self.unlocked.set()

    def _make_leave_error(self) -> SwarmError:
        """Build the error for a leave request. A locked manager can neither stop its tasks nor notify the other
        managers, so the hint explains how to do both by hand.
        """
        hint = (
            "unlock this manager first; if the key is lost, run `swarm stop --processes`, delete "
            f"{self._about.state_dir}, and run `swarm node rm --force {self._about.hostname}` on another manager"
        )
        return SwarmError(ErrorCode.PRECONDITION, "a locked manager cannot leave", {"hint": hint, "locked": "yes"})

    # --- Docker clients --------------------------------------------------------------------------------------------
    def routes(self) -> tuple[Route, ...]:
        """Return the Docker API routes that a locked manager serves."""
        return (
            Route("GET", "/info", self.handle_info),
            Route("POST", "/swarm/unlock", wrap_json_handler(self.handle_docker_unlock)),
            Route("POST", "/swarm/leave", self.handle_docker_leave),
        )

    async def read_status(self) -> NodeStatusView:
        """Return the status that `swarm status` shows."""
        return self._about

    async def handle_info(self, request: HttpRequest) -> HandlerResult:
        """Return the `Swarm` section of Docker's `/info`."""
        return json_response({"Swarm": build_inactive_swarm_info("locked", self._about.node_id)})

    async def handle_docker_leave(self, request: HttpRequest) -> HandlerResult:
        """Refuse `docker swarm leave`, even with `--force`."""
        return HttpRejection(503, f"Swarm is encrypted and locked. {to_http_rejection(self._make_leave_error()).text}")

    async def handle_docker_unlock(self, request: HttpRequest, body: object) -> HandlerResult:
        """Unlock the manager, and reply once the node is ready to serve the client's next request."""
        started = self._machine.docker.changed
        fields = JsonField(body).fields()
        fields.refuse_unknown(("UnlockKey",))
        with prefix_docker_error("swarm could not be unlocked: invalid key provided", ErrorCode.DENIED):
            self.unlock(fields["UnlockKey"].text())
        await started.wait()
        return Response()


async def wait_for_unlock(
    config: NodeConfig, ports: NodePorts, resources: HostResources, stop: trio.Event, on_listening: Callable[[], None]
) -> bool:
    """Wait for the unlock key. Return False if the daemon is stopped first.

    `on_listening` is called as soon as the local socket accepts the key.
    """
    state = resources.state
    node, hold = state.require_node(), state.load_hold()
    about = NodeStatusView(
        version=swarm.__version__,
        node_id=node.node_id,
        cluster_id=node.cluster_id,
        hostname=config.hostname or node.hostname,
        role=node.role.name.lower(),
        state=LOCKED_STATE_TEXT,
        pid=ports.pid(),
        state_dir=str(state.root),
        listen_address="",
        advertise_address=node.advertise,
        managers=node.managers,
        executors=(),
        certificate_expires_at=Instant(0.0),
        tasks_running=0,
        is_locked=True,
        protocol_version=hold.limit(),
        program_protocol_version=VERSION,
        held_version=hold.version,
    )
    locked = LockedHandler(about, stop, resources, ports.entropy)
    log.warning("%s", LOCKED_STATE_TEXT)
    path = node.docker_socket if config.docker_socket is None else config.docker_socket
    group = node.docker_group if config.docker_group is None else config.docker_group
    await resources.docker.serve_routes(
        choose_host_socket(state, path, group),
        locked.routes(),
        lambda: "locked",
        DOCKER_LOCKED_REFUSAL,
        HealthHandlers(locked.read_status).routes(),
    )
    async with serve_fallback(ports, resources, locked), trio.open_nursery() as nursery:
        on_listening()
        if ports.has_proxy(node, state):
            nursery.start_soon(keep_proxy_running, ports.make_proxy(node, state))
        if roots := state.roots():
            nursery.start_soon(send_locked_notices, node, roots, ports)
        file = node if config.http is None else evolve(node, http=config.http)
        if file.http:
            pages = HttpDispatcher(HealthHandlers(locked.read_status).routes())
            await pages.load_own_hostnames(file, ports)
            nursery.start_soon(_serve_http, HttpServer(pages.handle_request), ports.open_http(file.http))
        await wait_for_any(locked.unlocked, stop)
        nursery.cancel_scope.cancel()
    return locked.unlocked.is_set()


async def _serve_http(
    server: HttpServer, listener_context: AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]
) -> None:
    """Serve HTTP on the node's port. A failure to open the port is only logged, since the manager can be unlocked
    without it.
    """
    try:
        async with listener_context as listener:
            await server.serve(listener)
    except DialError as error:
        log.warning("%s", error)
