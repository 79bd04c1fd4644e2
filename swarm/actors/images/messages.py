"""Messages from a node's `uploads` actor to its own transfer agent. They never leave the node."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.runtime.message import Request, Subscribe
from swarm.wire.messages.image_uploads import (
    CompleteUpload,
    ImportedImage,
    OpenUploadOnNode,
    SendLayerChunk,
    UploadTicket,
)

TRANSFER_AGENT_ACTOR_NAME = "carrier"
"""The transfer agent's actor name in the wire protocol. Released versions use this name, so it must not change."""


@frozen
class OpenLocalUpload(Subscribe[UploadTicket]):
    """Start receiving an upload. The upload is discarded when the stream is closed."""

    opening: OpenUploadOnNode


@frozen
class WriteLocalUpload(Request[None]):
    """Append a chunk to a layer of an upload."""

    chunk: SendLayerChunk


@frozen
class CompleteLocalUpload(Request[ImportedImage]):
    """Import an uploaded image into this node's engine."""

    completion: CompleteUpload
