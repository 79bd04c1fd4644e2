"""Messages for uploading an image over a login.

The client opens `UploadImage` and keeps the stream open. It then sends `SendLayerChunk` for the missing layers, and
`CompleteUpload`, over the same connection. If the stream ends for any reason, the upload is discarded.
"""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.restrictions import Nested, Unrestricted
from swarm.model.specs import Platform
from swarm.model.users import UserRole
from swarm.model.visibility import Shown
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited, describe_host_change
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import MANAGERS, OPERATORS, USERS, At, Lane, wire_message

ENGINE_REFUSED_DETAIL = "engine_refused"
"""The error detail that is set if the receiving node's engine refused the image. The engine may have lost a layer that
the upload reused, so an upload with `sends_all` may succeed.
"""


# --- between a client and its manager ------------------------------------------------------------------------------
@frozen
class UploadTicket:
    """The manager's answer to `UploadImage`."""

    upload_id: Shown[str]
    missing: Shown[tuple[str, ...]] = ()
    """The digests of the layers that the client must send."""
    digest: Shown[str] = ""
    """The image's digest if the cluster already has the image. The client then sends no layers and no configuration."""


@wire_message("uploads.open", to="uploads", at=At.NODE, roles=OPERATORS | USERS, lane=Lane.BULK)
@allow(UserRole.DEPLOYER, Check.IMAGE_UPLOAD)
@audited(lambda m: describe_host_change("image.upload", m.name, detail=m.image_id, is_dry_run=m.plan_only))
@frozen
class UploadImage(Subscribe[UploadTicket]):
    """Start an upload. The stream has one item, and stays open for as long as the upload is in progress.

    Fails with DENIED if the name belongs to none of a deployer's stacks, with NOT_FOUND if no node can receive uploads,
    and with PRECONDITION if no node can run the image or a limit is reached.
    """

    name: Unrestricted[str]
    image_id: Unrestricted[str] = ""
    """The digest of the image's configuration, which is its ID in an engine with the legacy image store."""
    layers: Unrestricted[tuple[str, ...]] = ()
    """The digests of the uncompressed layers, lowest first."""
    platform: Nested[Platform] = Platform()
    plan_only: Unrestricted[bool] = False
    """Whether to only check the upload and report what it would send."""
    sends_all: Unrestricted[bool] = False
    """Whether to send all layers, even those that the receiving node has."""


@wire_message("uploads.chunk", to="uploads", at=At.NODE, roles=OPERATORS | USERS, lane=Lane.BULK)
@allow(UserRole.DEPLOYER)  # the manager accepts an `upload_id` only from the user who opened the upload
@audited(AuditScope.DENIALS)  # an upload is recorded when it is opened
@frozen
class SendLayerChunk(Request[None]):
    """Append up to `UPLOAD_CHUNK_BYTES_MAX` bytes to a layer. Each chunk is a complete zlib stream."""

    upload_id: Unrestricted[str]
    layer: Unrestricted[str]
    data: Unrestricted[bytes] = field(repr=False)
    is_last: Unrestricted[bool] = False


@wire_message("uploads.complete", to="uploads", at=At.NODE, roles=OPERATORS | USERS, lane=Lane.BULK)
@allow(UserRole.DEPLOYER)  # the manager accepts an `upload_id` only from the user who opened the upload
@audited(AuditScope.DENIALS)  # an upload is recorded when it is opened
@frozen
class CompleteUpload(Request[str]):
    """Import the uploaded image. The reply is the image's digest, and is sent once services can use the image."""

    upload_id: Unrestricted[str]
    config: Unrestricted[bytes] = field(default=b"", repr=False)
    """The image configuration, as JSON."""


# --- between that manager and the leader ---------------------------------------------------------------------------
@frozen
class UploadAssignment:
    """The node that receives an upload, and the digests of its images whose layers the upload may reuse."""

    node_id: NodeId
    reusable: tuple[str, ...]
    deployer: str = ""
    """The uploader's name, which the node records with the image's name. Empty for an admin."""


@wire_message("images.assign_upload", to="images", at=At.LEADER, roles=MANAGERS)
@frozen
class AssignUpload(Request[UploadAssignment]):
    """Check an upload against the latest cluster state, and choose the node that receives it."""

    name: str
    platform: Platform
    user: str = ""
    """The name of the uploading user. Empty for an operator of the calling manager."""
    plan_only: bool = False


@wire_message("images.publish_upload", to="images", at=At.LEADER, roles=MANAGERS)
@frozen
class PublishUpload(Request[None]):
    """Wait until a node has reported an uploaded image, and have the nodes that will need the image fetch it."""

    node_id: NodeId
    digest: str
    name: str
    shared_at: float
    """The time that the node recorded for the upload. It distinguishes this upload from earlier ones of the same image."""


# --- between managers and the receiving node -----------------------------------------------------------------------
@wire_message("uploads.open_there", to="uploads", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class OpenUploadOnNode(Subscribe[UploadTicket]):
    """Start an upload on this node or on a node connected to it. Fails with NOT_FOUND for any other node."""

    upload_id: str
    assignment: UploadAssignment
    image: UploadImage


@wire_message("uploads.chunk_there", to="uploads", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RelayLayerChunk(Request[None]):
    """Pass a chunk on toward the receiving node."""

    chunk: SendLayerChunk


@frozen
class ImportedImage:
    """An uploaded image in the receiving node's engine."""

    digest: str
    shared_at: float


@wire_message("uploads.complete_there", to="uploads", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class CompleteUploadOnNode(Request[ImportedImage]):
    """Have the receiving node import the uploaded image."""

    completion: CompleteUpload
