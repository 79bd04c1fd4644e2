"""Waits for the unlock key of a locked manager, before anything of its node starts.

The key of its certificate is sealed too, since anyone who has it can act as a manager. So there is no agent either: tasks
run on without one, and the others see the node as unreachable. The machine's own sockets answer `swarm status`, `swarm
unlock` and `swarm stop`, and `docker swarm unlock`. Health checks get their answer there and at the node's HTTP port.
"""

from __future__ import annotations

import logging
from contextlib import AbstractAsyncContextManager

import trio
from attrs import evolve

import swarm
from swarm.actors.context import NodeConfig, NodePorts
from swarm.actors.engine_api.cluster.answers import with_body
from swarm.actors.engine_api.engine_api import socket_of_programs
from swarm.actors.engine_api.refusals import in_words_of_docker, refusal_of
from swarm.actors.node.fallback import Outside, either, serve_outside, swarm_info
from swarm.actors.node.host_resources import Machine
from swarm.actors.node.locked_notice import keep_telling
from swarm.actors.web.health import Health
from swarm.actors.web.web import Pages
from swarm.ca.unlock_key import UnlockKeyError, parse_unlock_key
from swarm.docker_api.json_field import Came
from swarm.http.routes import Route
from swarm.http.server import Server
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_response
from swarm.model.ids import Instant
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import Incoming
from swarm.wire.codec import decode_message
from swarm.wire.messages.locks import UnlockNode
from swarm.wire.messages.node import LeaveCluster, NodeStatusView
from swarm.wire.registry import by_tag

log = logging.getLogger(__name__)

STATE = "locked: waiting for the unlock key"
HINT = "swarm unlock asks for the key; swarm unlock-key shows it on a manager that is not locked"
LOCKED = SwarmError(
    ErrorCode.PRECONDITION, "this manager is locked: it waits for the unlock key", {"hint": HINT, "locked": "yes"}
)
TO_DOCKER = Refusal(
    503,
    'Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.',
)
WRONG_KEY = SwarmError(
    ErrorCode.DENIED,
    "this is not the key of this manager",
    {
        "hint": "if the key was replaced while this manager was off, give the previous one; if that is lost, remove "
        "the manager on another one and join the machine again: see docs/locked-managers.md",
    },
)


class Locked(Outside):
    """The handler of all requests. The right key sets `unlocked`."""

    def __init__(self, about: NodeStatusView, stop: trio.Event, machine: Machine, entropy: Entropy) -> None:
        super().__init__(about, stop, LOCKED)
        self._machine = machine
        self._entropy = entropy
        self.unlocked = trio.Event()

    def handle(self, incoming: Incoming) -> None:
        """See `RequestHandler`."""
        declared = by_tag(incoming.open.tag)
        if declared is not None and declared.cls is LeaveCluster:
            incoming.fail(self._cannot_leave())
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

    def unlock(self, text: str) -> None:
        """Open the manager. INVALID: the text is not an unlock key. DENIED: it is the wrong one."""
        try:
            key = parse_unlock_key(text)
        except UnlockKeyError as error:
            raise SwarmError(ErrorCode.INVALID, str(error)) from None
        if not self._machine.state.vault.open(key, self._entropy):
            raise WRONG_KEY
        self.unlocked.set()

    def _cannot_leave(self) -> SwarmError:
        """Nobody here could stop the tasks or tell the others. An operator can."""
        hint = (
            "unlock it first; if the key is lost, run swarm stop --processes, delete "
            f"{self._about.state_dir}, and run swarm node rm --force {self._about.hostname} on another manager"
        )
        return SwarmError(ErrorCode.PRECONDITION, "a locked manager cannot leave", {"hint": hint, "locked": "yes"})

    # --- Docker's clients ------------------------------------------------------------------------------------------
    def routes(self) -> tuple[Route, ...]:
        """Their paths."""
        return (
            Route("GET", "/info", self.info),
            Route("POST", "/swarm/unlock", with_body(self.unlock_by_docker)),
            Route("POST", "/swarm/leave", self.leave_by_docker),
        )

    async def read_status(self) -> NodeStatusView:
        """What `swarm status` shows."""
        return self._about

    async def info(self, request: HttpRequest) -> Answer:
        """The cluster's part."""
        return json_response({"Swarm": swarm_info("locked", self._about.node_id)})

    async def leave_by_docker(self, request: HttpRequest) -> Answer:
        """Refused, also by force."""
        return Refusal(503, f"Swarm is encrypted and locked. {refusal_of(self._cannot_leave()).text}")

    async def unlock_by_docker(self, request: HttpRequest, body: object) -> Answer:
        """Open the manager. The answer comes when the node is there for the next request."""
        started = self._machine.docker.changed
        fields = Came(body).fields()
        fields.refuse_others(("UnlockKey",))
        with in_words_of_docker("swarm could not be unlocked: invalid key provided", ErrorCode.DENIED):
            self.unlock(fields["UnlockKey"].text())
        await started.wait()
        return Response()


async def unlocked(config: NodeConfig, ports: NodePorts, machine: Machine, stop: trio.Event) -> bool:
    """Wait for the key. Returns False if the daemon has to stop first."""
    state = machine.state
    node = state.require_node()
    about = NodeStatusView(
        version=swarm.__version__,
        node_id=node.node_id,
        cluster_id=node.cluster_id,
        hostname=config.hostname or node.hostname,
        role=node.role.name.lower(),
        state=STATE,
        pid=ports.pid(),
        state_dir=str(state.root),
        listen_address="",
        advertise_address=node.advertise,
        managers=node.managers,
        executors=(),
        certificate_expires_at=Instant(0.0),
        tasks_running=0,
        is_locked=True,
    )
    locked = Locked(about, stop, machine, ports.entropy)
    log.warning("%s", STATE)
    path = node.docker_socket if config.docker_socket is None else config.docker_socket
    group = node.docker_group if config.docker_group is None else config.docker_group
    await machine.docker.show(
        socket_of_programs(state, path, group),
        locked.routes(),
        lambda: "locked",
        TO_DOCKER,
        Health(locked.read_status).routes(),
    )
    async with serve_outside(ports, machine, locked), trio.open_nursery() as nursery:
        if roots := state.roots():
            nursery.start_soon(keep_telling, node, roots, ports)
        file = node if config.http is None else evolve(node, http=config.http)
        if file.http:
            pages = Pages(Health(locked.read_status).routes())
            await pages.find_names(file, ports)
            nursery.start_soon(_serve, Server(pages.answer), ports.open_http(file.http))
        await either(locked.unlocked, stop)
        nursery.cancel_scope.cancel()
    return locked.unlocked.is_set()


async def _serve(
    server: Server, opened: AbstractAsyncContextManager[trio.abc.Listener[trio.abc.HalfCloseableStream]]
) -> None:
    """Serve programs of others. Without their port the manager can still be unlocked."""
    try:
        async with opened as listener:
            await server.serve(listener)
    except DialError as error:
        log.warning("%s", error)
