r"""The `uploads` actor on every node: relays an image upload from a client to the node that receives it.

```
client -> uploads (the login's manager) -> uploads (the receiving node) -> carrier -> transfer process
                     \-> uploads (a manager that the receiving node is connected to) -/
```

The leader only chooses the receiving node, so the data passes through neither the leader nor the Raft log unless the
leader is on the relay path. Each upload has one chunk in flight, on the bulk lane, and daemons pass chunks on without looking
at them. One stream per hop spans the upload. If any stream ends, all of them end, and the node discards the upload.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, TypeVar

import trio
from attrs import define, evolve

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.images.messages import CompleteLocalUpload, OpenLocalUpload, WriteLocalUpload
from swarm.actors.node_calls import (
    NodeNotConnected,
    stream_node,
)
from swarm.ca.identity import PeerRole
from swarm.model.ids import NodeId
from swarm.model.image import add_default_tag
from swarm.model.store.node_names import format_node_name
from swarm.plan.images.uploads import validate_upload
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError, unwrap_swarm_errors
from swarm.runtime.message import Request
from swarm.runtime.ref import Caller, Ref, Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.image_uploads import (
    AssignUpload,
    CompleteUpload,
    CompleteUploadOnNode,
    ImportedImage,
    OpenUploadOnNode,
    PublishUpload,
    RelayLayerChunk,
    SendLayerChunk,
    UploadImage,
    UploadTicket,
)
from swarm.wire.routing.router import NOT_A_MANAGER_MESSAGE

R = TypeVar("R")

UPLOADS_ACTOR_NAME = "uploads"
UPLOADS_PER_USER_MAX = 4
"""The maximum number of uploads that one user has in progress through one manager."""
UPLOAD_IDLE_TIMEOUT_S = 600.0
"""Seconds without a chunk after which an upload is discarded. The client's engine first has to export the image."""
CHUNK_TIMEOUT_S = 60.0
IMPORT_TIMEOUT_S = 1800.0
"""Seconds that the receiving node may take to unpack an image and to compress its new layers."""
LEADER_TIMEOUT_S = 40.0
"""Seconds to wait for one attempt of a request to the leader."""
LEADER_WAIT_S = 60.0
"""Seconds for which a failed request to the leader is retried, so that an election does not discard an upload."""
LEADER_RETRY_DELAY_S = 0.5
_RETRYABLE_CODES = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.ACTOR_DIED, ErrorCode.TIMEOUT})


@define(eq=False)
class _ClientUpload:
    """An upload whose client is connected to this manager."""

    user: str
    name: str
    idle_scope: trio.CancelScope
    node_id: NodeId = NodeId("")
    is_busy: bool = False
    """Whether a request is in progress. Allowing only one bounds the memory that an upload uses."""


class UploadRelay(Actor):
    """The actor that relays image uploads. Handles the messages to `uploads` in `wire/messages/image_uploads.py`."""

    def __init__(
        self,
        node: NodeContext,
        find_manager: Callable[[], ManagerContext | None],
        find_transfer_agent: Callable[[], Ref | None],
    ) -> None:
        self._node = node
        self._find_manager = find_manager
        self._find_transfer_agent = find_transfer_agent
        self._clients: dict[str, _ClientUpload] = {}
        self._next_hops: dict[str, Ref | None] = {}
        """The next `uploads` actor of each upload that passes through this node, or None if this node receives it."""

    # --- the client's requests ---------------------------------------------------------------------------------------
    @handles(UploadImage)
    def open_upload(self, request: UploadImage, turn: StreamTurn[UploadTicket]) -> None:
        """Start an upload for a client of this manager."""
        validate_upload(request.name, request.layers)
        image = evolve(request, name=add_default_tag(request.name))
        self._stream_in_job(turn, self._serve_client, image, _get_user_name(turn.caller), turn.sink)

    @handles(SendLayerChunk)
    def send_chunk(self, request: SendLayerChunk, turn: Turn[None]) -> None:
        """Pass a client's chunk to the receiving node."""

        async def send() -> None:
            with self._use_upload(request.upload_id, turn.caller):
                await self._forward_chunk(request)

        self.answer_in_job(turn, send)

    @handles(CompleteUpload)
    def complete_upload(self, request: CompleteUpload, turn: Turn[str]) -> None:
        """Have the receiving node import the image, and wait until the leader knows the image."""

        async def complete() -> str:
            with self._use_upload(request.upload_id, turn.caller) as upload:
                image = await self._forward_completion(request)
                await self._ask_leader(PublishUpload(upload.node_id, image.digest, upload.name, image.shared_at))
                return image.digest

        self.answer_in_job(turn, complete)

    async def _serve_client(self, image: UploadImage, user: str, sink: Sink[UploadTicket]) -> None:
        manager = self._find_manager()
        if manager is None:
            raise SwarmError(ErrorCode.NOT_LEADER, NOT_A_MANAGER_MESSAGE)
        if sum(upload.user == user for upload in self._clients.values()) >= UPLOADS_PER_USER_MAX:
            text = f"you already have {UPLOADS_PER_USER_MAX} uploads in progress; wait for one of them to finish"
            raise SwarmError(ErrorCode.PRECONDITION, text)
        upload_id = self._node.entropy.new()
        with trio.move_on_after(UPLOAD_IDLE_TIMEOUT_S) as idle_scope:
            upload = self._clients[upload_id] = _ClientUpload(user, image.name, idle_scope)
            try:
                assignment = await self._ask_leader(AssignUpload(image.name, image.platform, user, image.plan_only))
                upload.node_id = assignment.node_id
                if image.sends_all:
                    assignment = evolve(assignment, reusable=())
                request = OpenUploadOnNode(upload_id, assignment, image)
                with suppress(NodeNotConnected):
                    return await self._open_relay(request, sink, is_last_hop=False)
                name = format_node_name(manager.view(), assignment.node_id)
                text = f"cannot upload image {image.name}: node {name} is not connected"
                raise SwarmError(ErrorCode.UNAVAILABLE, text)
            finally:
                del self._clients[upload_id]
        raise SwarmError(ErrorCode.TIMEOUT, f"the upload sent nothing for {UPLOAD_IDLE_TIMEOUT_S:g} s")

    @contextmanager
    def _use_upload(self, upload_id: str, caller: Caller) -> Iterator[_ClientUpload]:
        """Yield the caller's upload, and suspend its idle timeout for the duration of the block."""
        upload = self._clients.get(upload_id)
        if upload is None or upload.user != _get_user_name(caller):
            raise _make_interrupted_error()
        if upload.is_busy:
            raise SwarmError(ErrorCode.PRECONDITION, "the previous request of this upload is still in progress")
        upload.is_busy, upload.idle_scope.deadline = True, float("inf")
        try:
            yield upload
        finally:
            upload.is_busy, upload.idle_scope.deadline = False, trio.current_time() + UPLOAD_IDLE_TIMEOUT_S

    async def _ask_leader(self, request: Request[R]) -> R:
        """Send an idempotent request to the leader, waiting for a new leader if necessary."""
        leader, deadline = self._node.router.local("images"), trio.current_time() + LEADER_WAIT_S
        while True:
            try:
                return await leader.ask(request, timeout_s=LEADER_TIMEOUT_S)
            except SwarmError as error:
                if error.code not in _RETRYABLE_CODES or trio.current_time() >= deadline:
                    raise
            await trio.sleep(LEADER_RETRY_DELAY_S)

    # --- other managers' requests ------------------------------------------------------------------------------------
    @handles(OpenUploadOnNode)
    def open_relayed_upload(self, request: OpenUploadOnNode, turn: StreamTurn[UploadTicket]) -> None:
        """Receive an upload on this node, or relay it to a node that is connected to this node."""
        self._stream_in_job(turn, partial(self._open_relay, request, turn.sink, is_last_hop=True))

    @handles(RelayLayerChunk)
    def relay_chunk(self, request: RelayLayerChunk, turn: Turn[None]) -> None:
        """Pass a chunk to the next hop."""
        self.answer_in_job(turn, self._forward_chunk, request.chunk)

    @handles(CompleteUploadOnNode)
    def relay_completion(self, request: CompleteUploadOnNode, turn: Turn[ImportedImage]) -> None:
        """Pass the request to import the image to the next hop."""
        self.answer_in_job(turn, self._forward_completion, request.completion)

    # --- routing -----------------------------------------------------------------------------------------------------
    async def _open_relay(self, request: OpenUploadOnNode, sink: Sink[UploadTicket], *, is_last_hop: bool) -> None:
        """Open the upload on the next hop, and keep it open until either side ends it. Raises `NodeNotConnected`."""
        id, set_hop = request.assignment.node_id, partial(self._next_hops.__setitem__, request.upload_id)
        try:
            if id == self._node.node_id:
                set_hop(None)
                async with self._get_transfer_agent().stream(OpenLocalUpload(request), window=1) as tickets:
                    async for ticket in tickets:
                        await sink.send(ticket)
            else:
                await stream_node(self._node, id, request, sink.send, window=1, is_last_hop=is_last_hop, on_hop=set_hop)
        finally:
            self._next_hops.pop(request.upload_id, None)

    async def _forward_chunk(self, chunk: SendLayerChunk) -> None:
        hop = self._get_next_hop(chunk.upload_id)
        if hop is None:
            return await self._get_transfer_agent().ask(WriteLocalUpload(chunk), timeout_s=CHUNK_TIMEOUT_S)
        return await hop.ask(RelayLayerChunk(chunk), timeout_s=CHUNK_TIMEOUT_S)

    async def _forward_completion(self, completion: CompleteUpload) -> ImportedImage:
        hop = self._get_next_hop(completion.upload_id)
        if hop is None:
            return await self._get_transfer_agent().ask(CompleteLocalUpload(completion), timeout_s=IMPORT_TIMEOUT_S)
        return await hop.ask(CompleteUploadOnNode(completion), timeout_s=IMPORT_TIMEOUT_S)

    def _get_next_hop(self, upload_id: str) -> Ref | None:
        if upload_id not in self._next_hops:
            raise _make_interrupted_error()
        return self._next_hops[upload_id]

    def _get_transfer_agent(self) -> Ref:
        agent = self._find_transfer_agent()
        if agent is None:
            text = f"node {self._node.file.hostname} cannot receive images: its Docker Engine is not on a local socket"
            raise SwarmError(ErrorCode.PRECONDITION, text)
        return agent

    def _stream_in_job(self, turn: StreamTurn[Any], function: Callable[..., Awaitable[None]], *args: Any) -> None:
        """Feed the stream from a job, and close it when the job ends. The job is canceled if the reader disconnects."""

        async def feed_stream() -> None:
            try:
                with unwrap_swarm_errors():
                    await function(*args)
            except SwarmError as error:
                turn.sink.fail(error)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                turn.sink.close()  # the reader has disconnected
            else:
                turn.sink.close()

        turn.sink.on_close(self.job(feed_stream, name="upload").cancel)


def _get_user_name(caller: Caller) -> str:
    return caller.node_id if caller.role == PeerRole.PERSON.value else ""


def _make_interrupted_error() -> SwarmError:
    return SwarmError(ErrorCode.UNAVAILABLE, "the upload was interrupted; run the command again")
