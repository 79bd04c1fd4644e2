"""The transfer agent: the actor that handles image and volume transfers on every node with a Docker Engine.

It only hosts `NodeImages`, `NodeVolumes` and `NodeBackupJobs`, which follow the leader, `NodeArchives` and
`NodeComposeImports`. They share one transfer process (`swarm.transfer`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial

from swarm.actors.agent.finder import ManagerPool
from swarm.actors.backups.job_tools import JobTools
from swarm.actors.backups.node_jobs import NodeBackupJobs
from swarm.actors.context import NodeContext
from swarm.actors.images.messages import CompleteLocalUpload, OpenLocalUpload, WriteLocalUpload
from swarm.actors.images.node_images import NodeImages
from swarm.actors.node.compose_imports import NodeComposeImports
from swarm.actors.volumes.image_keeper import VolumeImageKeeper
from swarm.actors.volumes.messages import ServeVolumeArchive
from swarm.actors.volumes.node_archives import NodeArchives
from swarm.actors.volumes.node_directories import NodeDirectories
from swarm.actors.volumes.node_inventory import NodeInventory
from swarm.actors.volumes.node_volumes import NodeVolumes
from swarm.executors.capabilities import PrefetchesImages, RecordsPulledImages, SharesImages
from swarm.executors.data_mounts import KeepsDataInventory
from swarm.model.compose_projects import HostPath, StepStatus
from swarm.model.features import Feature
from swarm.model.specs import ImagePlatforms
from swarm.model.volumes.markers import VolumeDirectory
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.compose_imports import FindProjectOnNode, ProjectSearch, ReadPathOnNode, RunStepOnNode
from swarm.wire.messages.data_mounts import DeleteAnonymousVolume
from swarm.wire.messages.exec import ExecOutput
from swarm.wire.messages.image_uploads import ImportedImage, OpenUploadOnNode, UploadTicket
from swarm.wire.messages.images import (
    GetImageOrigin,
    ImageOrigin,
    InspectRegistryImage,
    OfferImage,
    OfferProgress,
    ResolveImage,
)
from swarm.wire.messages.volume_moves import MeasureDirectories


class TransferAgent(Actor):
    """The actor that runs `NodeImages`, `NodeVolumes` and `NodeBackupJobs`, and routes requests to them."""

    def __init__(
        self,
        images: NodeImages,
        volumes: NodeVolumes,
        backups: NodeBackupJobs,
        archives: NodeArchives,
        imports: NodeComposeImports,
    ) -> None:
        self._images = images
        self._volumes = volumes
        self._backups = backups
        self._archives = archives
        self._imports = imports

    async def on_start(self) -> None:
        """Start supervising the transfer process, and subscribe to the leader's image, volume and backup requests."""
        self.job(self._images.run, name="images")
        self.job(self._images.follow, name="orders")
        self.job(self._volumes.follow, name="volumes")
        self.job(self._backups.follow, name="backups")

    @handles(GetImageOrigin)
    def get_image_origin(self, request: GetImageOrigin, turn: Turn[ImageOrigin]) -> None:
        """Report whether an image was built on this node."""
        self.answer_in_job(turn, self._images.find_image_origin, request.image)

    @handles(ResolveImage)
    def resolve_image(self, request: ResolveImage, turn: Turn[str]) -> None:
        """Look up an image's digest in its registry, using the cluster's registry credentials."""
        self.answer_in_job(turn, self._images.resolve, request.image)

    @handles(InspectRegistryImage)
    def inspect_registry_image(self, request: InspectRegistryImage, turn: Turn[ImagePlatforms]) -> None:
        """Look up an image's digest and platforms in its registry, using the cluster's registry credentials."""
        self.answer_in_job(turn, self._images.inspect_registry_image, request.image)

    @handles(MeasureDirectories)
    def measure_directories(self, request: MeasureDirectories, turn: Turn[tuple[VolumeDirectory, ...]]) -> None:
        """Report the directories of a volume, each with its size and the time of its last write."""
        self.answer_in_job(turn, self._volumes.measure, request)

    @handles(DeleteAnonymousVolume)
    def delete_anonymous_volume(self, request: DeleteAnonymousVolume, turn: Turn[None]) -> None:
        self.answer_in_job(turn, self._volumes.delete_anonymous_volume, request.name)

    @handles(ServeVolumeArchive)
    def serve_volume_archive(self, request: ServeVolumeArchive, turn: StreamTurn[ExecOutput]) -> None:
        """Export, import or copy a volume's files. The job cleans up and ends by itself if the reader disconnects."""
        self.job(self._archives.serve, request, turn.sink, name="archive")

    @handles(FindProjectOnNode)
    def find_compose_project(self, request: FindProjectOnNode, turn: Turn[ProjectSearch]) -> None:
        self.answer_in_job(turn, self._imports.find_project, request.name)

    @handles(ReadPathOnNode)
    def read_project_path(self, request: ReadPathOnNode, turn: Turn[HostPath]) -> None:
        self.answer_in_job(turn, self._imports.read_path, request)

    @handles(RunStepOnNode)
    def run_import_step(self, request: RunStepOnNode, turn: Turn[StepStatus]) -> None:
        self.answer_in_job(turn, self._imports.run_step, request, partial(self.job, name="import"))

    @handles(OfferImage)
    def offer_image(self, request: OfferImage, turn: StreamTurn[OfferProgress]) -> None:
        """Make an image available to other nodes. The push continues if the caller disconnects, so a retried request
        finds the image already pushed.
        """
        self.job(self._stream_offer, request.image, turn.sink, name="offer")

    async def _stream_offer(self, image: str, sink: Sink[OfferProgress]) -> None:
        try:
            sink.offer(await self._images.offer(image, lambda text: sink.offer(OfferProgress(text))))
            sink.close()
        except SwarmError as error:
            sink.fail(error)

    @handles(OpenLocalUpload)
    def open_upload(self, request: OpenLocalUpload, turn: StreamTurn[UploadTicket]) -> None:
        """Receive an upload for as long as the stream is open."""
        turn.sink.on_close(self.job(self._hold_upload, request.opening, turn.sink, name="upload").cancel)

    async def _hold_upload(self, opening: OpenUploadOnNode, sink: Sink[UploadTicket]) -> None:
        try:
            await self._images.hold_upload(opening, sink.offer)
        except SwarmError as error:
            sink.fail(error)

    @handles(WriteLocalUpload)
    def write_upload(self, request: WriteLocalUpload, turn: Turn[None]) -> None:
        """Append a chunk to a layer of an upload."""
        self.answer_in_job(turn, self._images.write_upload, request.chunk)

    @handles(CompleteLocalUpload)
    def complete_upload(self, request: CompleteLocalUpload, turn: Turn[ImportedImage]) -> None:
        """Import an uploaded image into the engine."""
        self.answer_in_job(turn, self._images.complete_upload, request.completion)


def prepare_transfer_agent(
    node: NodeContext,
    managers: ManagerPool,
    executor: SharesImages,
    on_images_changed: Callable[[], None],
    directories: NodeDirectories | None,
) -> Callable[[], TransferAgent]:
    """Return a factory for the transfer agent of the engine that `executor` uses.

    `on_images_changed` is called when the node's description must be sent to the managers again.
    """
    puller = executor if isinstance(executor, RecordsPulledImages) else None
    data_inventory = executor.inventory if isinstance(executor, KeepsDataInventory) else None
    mover = node.ports.make_image_mover(executor, node.state)
    images = NodeImages(node, managers, mover, on_images_changed, puller, data_inventory)
    executor.use_images(images)
    get_restic = cache(lambda: node.ports.make_restic(node.state))
    tools = JobTools(node.file.hostname, node.clock, node.state, images, directories, get_restic)
    backups = NodeBackupJobs(managers, tools, running=node.backup_operations)
    archives = NodeArchives(images, directories, node.file.hostname)
    keeper = VolumeImageKeeper(executor) if isinstance(executor, PrefetchesImages) else None
    inventory = NodeInventory(executor.inventory, managers) if isinstance(executor, KeepsDataInventory) else None
    guard = node.ports.make_prune_guard(executor, node.state)
    volumes = NodeVolumes(
        images, managers, directories, keeper, inventory, guard, lambda: node.version >= Feature.DATA_SAFETY
    )
    imports = NodeComposeImports(images, directories, node.file.refuses)
    return partial(TransferAgent, images, volumes, backups, archives, imports)
