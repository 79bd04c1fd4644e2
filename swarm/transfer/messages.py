"""Requests from the daemon to the transfer process, and their results.

Each request names its result type in its base class, and is answered with that result or with a `Failure`. To add a request,
define it here, add it to `AnyTransferRequest`, and handle it in `dispatch.py`; mypy reports a missing handler or a wrong result.
"""

from __future__ import annotations

from enum import Enum
from typing import ClassVar, Generic, TypeAlias, TypeVar

from attrs import field

from swarm.classes import frozen
from swarm.model.compose_projects import ComposeProject, HostPath, ImportStep, StepStatus
from swarm.model.specs import Platform, SharedName
from swarm.model.volumes.markers import Generation

R = TypeVar("R")


class TransferRequest(Generic[R]):
    """A request whose successful result has the type R."""

    __slots__ = ()

    is_cancelled_with_caller: ClassVar[bool] = False
    """Whether the process must stop working on the request once the daemon stops waiting for it."""


@frozen
class Done:
    """The result of a request that returns no value."""


class FailureKind(Enum):
    """The kind of a failure, which tells the daemon whether and how to retry the request."""

    TEMPORARY = "temporary"
    """Any failure without a more specific kind. A later attempt may succeed."""
    IMAGE_NOT_FOUND = "image-not-found"
    NO_SPACE = "no-space"
    """An image or a snapshot does not fit on the disk."""
    UNREACHABLE = "unreachable"
    """No node that has the image accepts connections."""
    ENGINE_REFUSED = "engine-refused"
    UPLOAD_REJECTED = "upload-rejected"
    VOLUME_IN_USE = "volume-in-use"
    REPLICA_GONE = "replica-gone"
    UNKNOWN_TOKEN = "unknown-token"
    """The source node does not know the transfer token, usually because it has not received the leader's send request yet."""
    PAUSE_TOO_LONG = "pause-too-long"
    """A snapshot was abandoned, and a retry would pause the containers for too long again."""


@frozen
class Failure:
    """The outcome of a request that failed."""

    kind: FailureKind
    text: str

    @classmethod
    def from_error(cls, kind: FailureKind, error: Exception) -> Failure:
        """Create a failure from an exception. Its text is never empty, because the leader treats a report with an empty
        error as a success.
        """
        return cls(kind, str(error) or type(error).__name__)


# --- images --------------------------------------------------------------------------------------------------------
@frozen
class ImageSummary:
    """An image that other nodes can fetch from this one."""

    digest: str
    name: str
    id: str
    """The image ID in this node's engine."""
    size_bytes: int
    is_fetched: bool = False
    """Whether the image came from another node, rather than being built, loaded or pulled here."""
    used_at: float = 0.0
    """The time at which the image arrived or was last needed, in seconds since the epoch."""
    platform: Platform = Platform()
    names: tuple[SharedName, ...] = ()


@frozen
class ImageInventory:
    """The images that this node can serve, and the state of the disk that holds them."""

    images: tuple[ImageSummary, ...]
    port: int
    """The TCP port on which other nodes reach the transfer process."""
    engine_directory: str
    """A directory in which the engine stores images."""
    is_disk_full: bool
    other_directories: tuple[str, ...] = ()
    """The engine's other image directories, which may be on other disks. `is_disk_full` covers them too."""


@frozen
class ImageProvenance:
    """Describes where a local image came from."""

    is_built: bool | None
    """Whether the image was built on this machine; None if the engine does not say."""
    registry_digests: tuple[str, ...]
    shared_digest: str
    """The digest under which other nodes can already fetch the image; empty if it is not shared."""
    tag_age_s: float | None = None
    """The seconds since a user last built, tagged or loaded the image; None if that is unknown."""


@frozen
class ResolvedDigest:
    """The digest and platforms that a registry has for an image name."""

    digest: str
    platforms: tuple[Platform, ...] = ()


@frozen
class UnusedImage:
    """A local image that no container uses."""

    id: str
    names: tuple[str, ...]
    """The image's tags and digest references, except those that swarm added."""
    size_bytes: int


@frozen
class UnusedLocalImages:
    """All local images that no container uses."""

    images: tuple[UnusedImage, ...]


@frozen
class ImageRemoval:
    """The outcome of an attempt to remove an image."""

    is_removed: bool
    """Whether the image was removed. False if a container still needs it."""


@frozen
class GetImageInventory(TransferRequest[ImageInventory]):
    """List the images that this node can serve. This request does not reset the idle timeout of the transfer process."""


@frozen
class ShareImage(TransferRequest[ImageSummary]):
    """Make a local image available to other nodes."""

    image: str
    image_id: str = ""
    """The image to share under that name. Empty for the one that has the name now."""


@frozen
class FetchImage(TransferRequest[ImageSummary]):
    """Fetch an image from other nodes into the local engine."""

    image: str
    """The image reference, as `NAME@DIGEST`."""
    holders: tuple[str, ...]
    """The addresses (host:port) of the nodes that have the image."""
    own_address: str
    """The address (host:port) at which other nodes reach this node."""
    assigns_name: bool = True
    """Whether to tag the image with the NAME part of `image`. If False, the image gets only its immutable
    `swarm.invalid/` name.
    """
    names: tuple[SharedName, ...] = ()
    """The names under which the image was shared. This node reports them too, so they outlive the original holder."""


@frozen
class ExportImage(TransferRequest[Done]):
    """Write a shared image to a directory as an OCI image layout, replacing whatever the directory contains."""

    is_cancelled_with_caller: ClassVar[bool] = True

    digest: str
    directory: str
    """The directory, which must be on the file system of the layer cache."""
    names: tuple[SharedName, ...] = ()
    """Names to record in addition to those that this node knows."""


@frozen
class ImportImage(TransferRequest[ImageSummary]):
    """Import the image that `ExportImage` wrote to a directory, and make it available to other nodes."""

    is_cancelled_with_caller: ClassVar[bool] = True

    digest: str
    directory: str


@frozen
class MissingLayers:
    """The result of `BeginUpload`."""

    layers: tuple[str, ...]
    digest: str = ""
    """The image's digest if this node already has the image."""


@frozen
class BeginUpload(TransferRequest[MissingLayers]):
    """Start receiving an image from a user. The upload must be ended with `AbortUpload`, even after a success."""

    upload_id: str
    name: str
    image_id: str
    layers: tuple[str, ...]
    platform: Platform
    reusable: tuple[str, ...] = ()
    """The digests of the images whose layers the upload may reuse."""
    deployer: str = ""
    """The uploader's name, or an empty string for an admin."""


@frozen
class WriteUpload(TransferRequest[Done]):
    """Append a zlib-compressed chunk to a layer of an upload."""

    upload_id: str
    layer: str
    data: bytes = field(repr=False)
    is_last: bool = False


@frozen
class FinishUpload(TransferRequest[ImageSummary]):
    """Import an uploaded image into the engine, and make it available to other nodes."""

    is_cancelled_with_caller: ClassVar[bool] = True  # an interrupted upload must not leave an image behind

    upload_id: str
    config: bytes = field(repr=False)


@frozen
class AbortUpload(TransferRequest[Done]):
    """End an upload and delete its files."""

    upload_id: str


@frozen
class GetImageProvenance(TransferRequest[ImageProvenance]):
    """Find out where a local image came from."""

    image: str


@frozen
class ResolveDigest(TransferRequest[ResolvedDigest]):
    """Look up an image's digest in its registry."""

    image: str
    username: str
    password: str = field(repr=False)


@frozen
class MarkImagesUsed(TransferRequest[Done]):
    """Record that these images are needed now, which postpones their garbage collection."""

    digests: tuple[str, ...]


@frozen
class ReleaseImage(TransferRequest[ImageRemoval]):
    """Stop serving an image, and remove the names that swarm gave it."""

    digest: str


@frozen
class ListUnusedImages(TransferRequest[UnusedLocalImages]):
    """List all local images that no container uses, wherever they came from."""


@frozen
class RemoveUnusedImage(TransferRequest[ImageRemoval]):
    """Remove an image and all of its names."""

    image: UnusedImage


# --- volumes -------------------------------------------------------------------------------------------------------
@frozen
class ReplicaReceived:
    """The result of a replication round."""

    age_s: float
    """Seconds since the snapshot was taken."""
    paused_s: float
    """Seconds for which the source's containers were paused."""


@frozen
class VolumeQuarantined:
    """The result of `QuarantineVolume`."""

    name: str
    """The volume that now holds the data; empty if there was no data to quarantine."""


@frozen
class SendVolume(TransferRequest[Done]):
    """Make the source node of a volume move serve the volume to the node that presents the transfer token. The request
    returns immediately.
    """

    volume: str
    token: str = field(repr=False)
    generation: Generation | None = None
    """The expected generation of the volume: the source must hold that generation's primary directory. None if the
    volume has no generation marker.
    """
    successor: str = ""
    """The token of the new generation that the move creates. Empty if the leader does not track generations."""
    services: tuple[str, ...] | None = None
    """The IDs of the services that the move stops. Any other container that uses the volume blocks the move. If None,
    containers are not checked.
    """


@frozen
class ReceiveVolume(TransferRequest[Done]):
    """On the target of a move, receive the data that has changed since the previous pass."""

    is_cancelled_with_caller: ClassVar[bool] = True  # it would otherwise write to a volume that has a new use by then

    volume: str
    token: str = field(repr=False)
    source: str
    """The address (host:port) of the sending node."""
    is_final: bool = False
    """Whether the service has stopped, so that this pass completes the move."""
    generation: Generation | None = None
    successor: str = ""


@frozen
class CleanUpMove(TransferRequest[Done]):
    """On the target of a finished or aborted move, delete the temporary data."""

    volume: str


@frozen
class SendSnapshot(TransferRequest[Done]):
    """On the source of a replication round, serve one snapshot of a group of volumes. Returns at once."""

    volumes: tuple[str, ...]
    token: str = field(repr=False)
    """The transfer token, which is also the snapshot's ID."""
    target: str
    """The ID of the receiving node."""
    generations: dict[str, Generation | None] = field(factory=dict)
    """The expected generation of each volume: the source must hold that generation's primary directory. Empty if the
    leader does not track generations.
    """


@frozen
class ReceiveSnapshot(TransferRequest[ReplicaReceived]):
    """On the target of a replication round, receive a snapshot and store it as a replica of each volume."""

    is_cancelled_with_caller: ClassVar[bool] = True  # as for `ReceiveVolume`

    volumes: tuple[str, ...]
    token: str = field(repr=False)
    source: str
    """The address (host:port) of the sending node."""
    base: str = ""
    """The ID of the previous snapshot, whose unchanged files are reused; empty in the first round."""
    generations: dict[str, Generation | None] = field(factory=dict)


@frozen
class ActivateReplicas(TransferRequest[Done]):
    """Fail over to the replicas from one snapshot: each replica becomes the live data of its volume."""

    volumes: tuple[str, ...]
    snapshot: str
    date: str
    """The date, such as `2026-12-24`, that is used to rename any existing data that the replicas replace."""
    successors: tuple[str, ...] = ()
    """The tokens of the new generations that the failover creates, one per volume. Empty if the leader does not track
    generations.
    """


@frozen
class QuarantineVolume(TransferRequest[VolumeQuarantined]):
    """On a node that returns after a failover, move a volume's outdated data to another volume."""

    volume: str
    name: str
    """The preferred name of the new volume."""
    generation_token: str = ""
    """The token of the generation whose data is quarantined. If empty, only data without a marker is quarantined."""


# --- snapshots for backups and exports -------------------------------------------------------------------------------
@frozen
class SnapshotHeld:
    """The data of a group of volumes at one point in time."""

    directories: dict[str, str]
    """The absolute path of each volume's data. All have the same parent, and each ends in the name of its volume."""
    age_s: float
    """Seconds since the snapshot was taken."""
    paused_s: float = 0.0
    verified_parent: str = ""
    """For a replica, the `verified_parent` argument to pass to `Restic.back_up`."""


@frozen
class SnapshotProgress:
    """The number of bytes that a snapshot has copied, and an estimate of the total. Both are 0 if they are unknown."""

    done_bytes: int = 0
    total_bytes: int = 0


@frozen
class UpdateBackupSnapshot(TransferRequest[SnapshotHeld]):
    """On the primary node, update the local copy that backups upload. It stays unchanged until the next such request."""

    is_cancelled_with_caller: ClassVar[bool] = True  # it would otherwise pause the containers needlessly

    volumes: tuple[str, ...]
    generations: dict[str, Generation | None] = field(factory=dict)
    """The expected generation of each volume: this node must hold that generation's primary directory."""


@frozen
class HoldSnapshot(TransferRequest[SnapshotHeld]):
    """On the primary node, take a private snapshot. It lasts until `ReleaseSnapshot`, or until the process exits."""

    is_cancelled_with_caller: ClassVar[bool] = True

    hold_id: str
    """A unique ID of letters, digits and hyphens."""
    volumes: tuple[str, ...]
    generations: dict[str, Generation | None] = field(factory=dict)


@frozen
class ReleaseSnapshot(TransferRequest[Done]):
    """Delete the snapshot of a `HoldSnapshot`, if it exists."""

    hold_id: str
    volumes: tuple[str, ...]


@frozen
class GetSnapshotProgress(TransferRequest[SnapshotProgress]):
    """Return the progress of the running `UpdateBackupSnapshot` or `HoldSnapshot` for these volumes."""

    volumes: tuple[str, ...]


@frozen
class LinkReplicas(TransferRequest[SnapshotHeld]):
    """Hard-link one replica of each volume for an upload. The links last until `UnlinkReplicas`."""

    is_cancelled_with_caller: ClassVar[bool] = True

    volumes: tuple[str, ...]
    replica: str
    """The ID of the replicas' snapshot."""
    generations: dict[str, Generation | None]
    repository: str
    """The address of the restic repository that receives the upload."""


@frozen
class LinkUnusedVolumes(TransferRequest[SnapshotHeld]):
    """Hard-link the data of each volume for an upload, which takes almost no space. The links last until `UnlinkReplicas`.

    They are no snapshot: the caller must ensure that nothing writes to the volumes.
    """

    is_cancelled_with_caller: ClassVar[bool] = True

    volumes: tuple[str, ...]


@frozen
class UnlinkReplicas(TransferRequest[Done]):
    """Delete the links of a `LinkReplicas` or `LinkUnusedVolumes`, if they exist."""

    volumes: tuple[str, ...]
    repository: str
    uploaded_as: str = ""
    """The ID of the restic snapshot. Empty if the upload has failed."""


@frozen
class DeleteUnneededSnapshots(TransferRequest[Done]):
    """Delete all snapshots except those that are held, and those of the listed volumes."""

    kept: tuple[str, ...]
    """The volumes whose local copy makes the next backup incremental."""
    uploading: tuple[str, ...]
    """The volumes with a running backup."""


# --- archives of volumes -------------------------------------------------------------------------------------------
@frozen
class VolumePath:
    """A path in a volume's primary directory. A request for it fails while a container uses the volume."""

    volume: str
    generation: Generation | None = None
    """The generation that the directory must have."""
    parts: tuple[str, ...] = ()
    """The components of the path below the volume's root."""


@frozen
class VolumePathStat:
    """The result of `StatVolumePath`."""

    exists: bool
    is_directory: bool = False
    link: str = ""
    """The target of a symbolic link."""


@frozen
class ArchiveBatch:
    """The next chunks of an archive, and the warnings since the previous batch. No chunks means the end."""

    chunks: tuple[bytes, ...] = field(repr=False)
    warnings: tuple[str, ...] = ()


@frozen
class StatVolumePath(TransferRequest[VolumePathStat]):
    """Look up a path in a volume, without following symbolic links."""

    path: VolumePath


@frozen
class OpenArchive(TransferRequest[Done]):
    """Start a session that packs or unpacks one archive. It must be ended with `CloseArchive`, even after a failure."""

    session_id: str


@frozen
class PackArchive(TransferRequest[Done]):
    """Select the files that `ReadArchive` returns."""

    session_id: str
    path: VolumePath
    snapshot_directory: str = ""
    """The snapshot to read instead of the primary directory. The volume may then be in use."""
    is_privileged: bool = False


@frozen
class ReadArchive(TransferRequest[ArchiveBatch]):
    """Return the next chunks of the archive."""

    session_id: str


@frozen
class UnpackArchive(TransferRequest[ArchiveBatch]):
    """Unpack the data of concurrent `WriteArchive` requests into a new directory. The flags are those of `UnpackOptions`."""

    is_cancelled_with_caller: ClassVar[bool] = True  # the directory is about to be deleted

    session_id: str
    directory: str
    is_exact: bool = True
    keeps_owners: bool = True
    is_privileged: bool = False


@frozen
class WriteArchive(TransferRequest[Done]):
    """Pass data to `UnpackArchive`, waiting until it has room for more. Empty data marks the end."""

    session_id: str
    data: bytes = field(repr=False)


@frozen
class MergeArchive(TransferRequest[Done]):
    """Move the unpacked files from `directory` into a directory of the volume."""

    session_id: str
    directory: str
    path: VolumePath


@frozen
class CloseArchive(TransferRequest[Done]):
    """End a session, and wait until none of its requests touches a file anymore."""

    session_id: str


# --- Compose projects ----------------------------------------------------------------------------------------------
@frozen
class FoundProjects:
    """The project that the engine has, if any."""

    projects: tuple[ComposeProject, ...]


@frozen
class InspectProject(TransferRequest[FoundProjects]):
    """Describe a Compose project of the local engine."""

    name: str


@frozen
class InspectHostPath(TransferRequest[HostPath]):
    """Measure a path on this node, or read its files."""

    path: str
    wants_files: bool = False


@frozen
class ChangeProject(TransferRequest[StepStatus]):
    """Carry out a step of a project's import."""

    is_cancelled_with_caller: ClassVar[bool] = True

    step: ImportStep


ComposeRequest: TypeAlias = InspectProject | InspectHostPath | ChangeProject
ArchiveRequest: TypeAlias = (
    StatVolumePath
    | OpenArchive
    | PackArchive
    | ReadArchive
    | UnpackArchive
    | WriteArchive
    | MergeArchive
    | CloseArchive
)
ImageRequest: TypeAlias = (
    GetImageInventory
    | ShareImage
    | FetchImage
    | ExportImage
    | ImportImage
    | BeginUpload
    | WriteUpload
    | FinishUpload
    | AbortUpload
    | GetImageProvenance
    | ResolveDigest
    | MarkImagesUsed
    | ReleaseImage
    | ListUnusedImages
    | RemoveUnusedImage
)
VolumeRequest: TypeAlias = (
    SendVolume | ReceiveVolume | CleanUpMove | SendSnapshot | ReceiveSnapshot | ActivateReplicas | QuarantineVolume
)
SnapshotRequest: TypeAlias = (
    UpdateBackupSnapshot
    | HoldSnapshot
    | ReleaseSnapshot
    | GetSnapshotProgress
    | LinkReplicas
    | LinkUnusedVolumes
    | UnlinkReplicas
    | DeleteUnneededSnapshots
)
AnyTransferRequest: TypeAlias = ImageRequest | VolumeRequest | SnapshotRequest | ArchiveRequest | ComposeRequest


def assert_result_type(request: TransferRequest[R], result: R) -> R:
    """Return `result` unchanged. Calling this makes mypy verify that a handler returns its request's result type."""
    return result
