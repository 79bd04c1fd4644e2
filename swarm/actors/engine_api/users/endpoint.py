"""The `docker` actor on every node: tunnels the connections of Docker clients on users' own machines.

As with exec, each connection is a bidirectional stream: the subscription's items go to the client, and the session's
input comes from the client. Connections end with the user's link, which is closed when the user's permissions change
(`manager/admission.py`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING

import trio
from attrs import define, evolve, field

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.engine_api.audit import AuditingEngineBackend, record_engine_request
from swarm.actors.engine_api.cluster.client import MANAGER_STARTING_MESSAGE
from swarm.actors.engine_api.dispatch import ApiDispatcher
from swarm.actors.engine_api.engine_api import DockerApi, build_cluster_routes
from swarm.actors.engine_api.remote_containers import RemoteContainers
from swarm.ca.identity import Peer, PeerRole
from swarm.http.server import HttpServer
from swarm.model.ids import TaskId
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Inlet, Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.docker import ConnectDocker
from swarm.wire.messages.exec import ExecInput, ExecOutput, ReadExecInput, RecordExec
from swarm.wire.routing.impersonation import ImpersonatingClient

if TYPE_CHECKING:  # imported lazily, on the first connection
    from swarm.actors.engine_api.users.dispatch import ExecRegistry, UserApiDispatcher

log = logging.getLogger(__name__)

TUNNEL_WINDOW_CHUNKS = 16
"""The maximum number of unread chunks, of up to 64 KiB each, in either direction of a tunneled connection."""
CHUNK_BYTES = 64 * 1024
RECORD_EXEC_TIMEOUT_S = 20.0


class DockerEndpoint(Actor):
    """The actor that serves users' Docker API connections. Handles the messages in `wire/messages/docker.py`."""

    def __init__(self, node: NodeContext, api: DockerApi, find_manager: Callable[[], ManagerContext | None]) -> None:
        self._node = node
        self._api = api
        self._find_manager = find_manager

    @cached_property
    def _exec_registry(self) -> ExecRegistry:
        from swarm.actors.engine_api.users.dispatch import ExecRegistry

        return ExecRegistry(RemoteContainers(self._api.cluster, self._api.engine))

    @handles(ConnectDocker)
    def connect(self, request: ConnectDocker, turn: StreamTurn[ExecOutput]) -> None:
        """Serve a Docker API connection until either side closes it."""
        if self._find_manager() is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, MANAGER_STARTING_MESSAGE)
        turn.sink.on_close(
            self.job(self._serve_connection, request.session, turn.caller, turn.sink, name="docker").cancel
        )

    async def _serve_connection(self, session: str, caller: Caller, sink: Sink[ExecOutput]) -> None:
        assert caller.reach is not None, "a user must be connected directly to this node"
        try:
            async with caller.reach("exec").stream(ReadExecInput(session), window=TUNNEL_WINDOW_CHUNKS) as client_input:
                await HttpServer(self._build_dispatcher(caller).handle_request).serve_connection(
                    _TunneledConnection(client_input, sink)
                )
        except SwarmError:
            pass  # the client has disconnected
        sink.close()

    def _build_dispatcher(self, caller: Caller) -> UserApiDispatcher:
        from swarm.actors.engine_api.cluster.visible import filter_view
        from swarm.actors.engine_api.users.dispatch import UserApiDispatcher

        peer = Peer(PeerRole.PERSON, caller.node_id, caller.cluster_id, credential=caller.credential)
        client = ImpersonatingClient(self._node.router, peer, caller.address)
        cluster = evolve(self._api.cluster, person=client, filter_view=partial(filter_view, peer))
        front = ApiDispatcher(AuditingEngineBackend(self._api.engine, cluster), self.job, self._node.clock)
        elsewhere = self._exec_registry.elsewhere
        record = partial(record_engine_request, elsewhere, cluster)
        front.set_routes(
            build_cluster_routes(cluster, self._api.engine),
            lambda: "active/manager",
            forward_remote=elsewhere.forward_request,
            audit_request=record,
        )

        def record_exec_in_background(task_id: TaskId, text: str) -> None:
            self.job(self._record_exec, RecordExec(task_id, text, caller.node_id))

        return UserApiDispatcher(peer, front, self._exec_registry, record_exec_in_background, cluster)

    async def _record_exec(self, request: RecordExec) -> None:
        """Record an exec process in the same way as `swarm exec`. The record is written in the background, so that exec
        also works without a leader.
        """
        try:
            await self._node.router.local("control").ask(request, timeout_s=RECORD_EXEC_TIMEOUT_S)
        except SwarmError as error:
            log.warning("could not record an exec event for task %s: %s", request.task_id, error.text)


@define(eq=False)
class _TunneledConnection(trio.abc.HalfCloseableStream):
    """A remote client's connection, presented as a local stream."""

    _typed: Inlet[ExecInput]
    _sink: Sink[ExecOutput]
    _rest: bytes = field(default=b"", repr=False)
    _has_ended: bool = False

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send the data, blocking while the client is not reading."""
        for start in range(0, len(data), CHUNK_BYTES):
            await self._sink.send(ExecOutput(bytes(data[start : start + CHUNK_BYTES])))

    async def wait_send_all_might_not_block(self) -> None:
        """Return at once; `send_all` applies the backpressure."""
        await trio.lowlevel.checkpoint()

    async def send_eof(self) -> None:
        """Close the sending direction."""
        await self._sink.send(ExecOutput(exit_code=0))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return the next bytes from the client, or empty bytes at EOF."""
        while not self._rest and not self._has_ended:
            try:
                item = await self._typed.receive()
            except trio.EndOfChannel:
                self._has_ended = True
                break
            except SwarmError as error:
                raise trio.BrokenResourceError(error.text) from None
            self._rest, self._has_ended = item.data, item.is_end
        data, self._rest = self._rest[:max_bytes], self._rest[max_bytes:] if max_bytes else b""
        return data

    async def aclose(self) -> None:
        """Close both directions."""
        self._sink.close()
        await trio.lowlevel.checkpoint()
