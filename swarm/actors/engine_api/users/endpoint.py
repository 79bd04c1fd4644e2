"""The actor `docker`, on every node: carries connections of Docker's clients on people's own machines.

Each is a stream in both directions, as for programs in tasks: the subscription's items go to the client, and its session's input
comes from there. They end with the link, which ends when the person's rights change (`manager/admission.py`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING

import trio
from attrs import define, evolve, field

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.engine_api.audit import RecordingEngine, record_engine_request
from swarm.actors.engine_api.cluster.client import STARTING
from swarm.actors.engine_api.dispatch import Front
from swarm.actors.engine_api.engine_api import DockerApi, cluster_routes
from swarm.actors.engine_api.remote_containers import Elsewhere
from swarm.ca.identity import Peer, PeerRole
from swarm.http.server import Server
from swarm.model.ids import TaskId
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Inlet, Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.docker import ConnectDocker
from swarm.wire.messages.exec import NoteProgram, ProgramInput, ProgramOutput, ReadInput
from swarm.wire.routing.impersonation import OnBehalf

if TYPE_CHECKING:  # loaded with the first connection
    from swarm.actors.engine_api.users.dispatch import PersonsFront, Programs

log = logging.getLogger(__name__)

WINDOW = 16
"""Parts of up to 64 KiB that a direction is ahead of its reader."""
PART_BYTES = 64 * 1024
NOTE_S = 20.0


class DockerDoor(Actor):
    """Serves `wire/messages/docker.py`."""

    def __init__(self, node: NodeContext, api: DockerApi, find_manager: Callable[[], ManagerContext | None]) -> None:
        self._node = node
        self._api = api
        self._find_manager = find_manager

    @cached_property
    def _programs(self) -> Programs:
        from swarm.actors.engine_api.users.dispatch import Programs

        return Programs(Elsewhere(self._api.cluster, self._api.engine))

    @on(ConnectDocker)
    def connect(self, request: ConnectDocker, turn: StreamTurn[ProgramOutput]) -> None:
        """Serve a connection, until either side ends it."""
        if self._find_manager() is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, STARTING)
        turn.sink.on_close(self.job(self._serve, request.session, turn.caller, turn.sink, name="docker").cancel)

    async def _serve(self, session: str, caller: Caller, sink: Sink[ProgramOutput]) -> None:
        assert caller.reach is not None, "people are linked to this node"
        try:
            async with caller.reach("exec").stream(ReadInput(session), window=WINDOW) as typed:
                await Server(self._front(caller).answer).take(_Connection(typed, sink))
        except SwarmError:
            pass  # the client has gone
        sink.close()

    def _front(self, caller: Caller) -> PersonsFront:
        from swarm.actors.engine_api.cluster.visible import filter_view
        from swarm.actors.engine_api.users.dispatch import PersonsFront

        peer = Peer(PeerRole.PERSON, caller.node_id, caller.cluster_id)
        person = OnBehalf(self._node.router, peer, caller.address)
        cluster = evolve(self._api.cluster, person=person, filter_view=partial(filter_view, peer))
        front = Front(RecordingEngine(self._api.engine, cluster), self.job, self._node.clock)
        elsewhere = self._programs.elsewhere
        record = partial(record_engine_request, elsewhere, cluster)
        front.show(cluster_routes(cluster), lambda: "active/manager", elsewhere=elsewhere.answer, record=record)

        def note(task_id: TaskId, text: str) -> None:
            self.job(self._note, NoteProgram(task_id, text, caller.node_id))

        return PersonsFront(peer, front, self._programs, note, cluster)

    async def _note(self, note: NoteProgram) -> None:
        """Record a program beside it, as `swarm exec` does: it also runs without a leader."""
        try:
            await self._node.router.local("control").ask(note, timeout_s=NOTE_S)
        except SwarmError as error:
            log.warning("the cluster's events lack a program in task %s: %s", note.task_id, error.text)


@define(eq=False)
class _Connection(trio.abc.HalfCloseableStream):
    """The client's connection, as if it were here."""

    _typed: Inlet[ProgramInput]
    _sink: Sink[ProgramOutput]
    _rest: bytes = field(default=b"", repr=False)
    _has_ended: bool = False

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send the data. Waits while the client does not read."""
        for start in range(0, len(data), PART_BYTES):
            await self._sink.send(ProgramOutput(bytes(data[start : start + PART_BYTES])))

    async def wait_send_all_might_not_block(self) -> None:
        """Nobody needs to know: what waits, waits in `send_all`."""
        await trio.lowlevel.checkpoint()

    async def send_eof(self) -> None:
        """End this direction."""
        await self._sink.send(ProgramOutput(exit_code=0))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """The next bytes; empty at the end."""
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
        """End both directions."""
        self._sink.close()
        await trio.lowlevel.checkpoint()
