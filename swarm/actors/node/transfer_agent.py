"""The actor `carrier`, on every node with an engine: transfers its images and volumes, and answers questions about them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from swarm.actors.agent.finder import Managers
from swarm.actors.context import NodeContext
from swarm.actors.images.node_images import NodeImages
from swarm.actors.volumes.node_directories import NodeDirectories
from swarm.actors.volumes.node_volumes import NodeVolumes
from swarm.executors.abilities import SharesImages
from swarm.executors.base import Executor
from swarm.model.volume_markers import Directory
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.images import GetImageOrigin, ImageOrigin, OfferImage, OfferProgress, ResolveImage
from swarm.wire.messages.volume_moves import MeasureDirectories

ACTOR = "carrier"
"""Its name on the wire."""


class Carrier(Actor):
    """Runs `NodeImages` and `NodeVolumes`."""

    def __init__(self, images: NodeImages, volumes: NodeVolumes) -> None:
        self._images = images
        self._volumes = volumes

    async def started(self) -> None:
        """Give what this node has."""
        self.job(self._images.run, name="images")
        self.job(self._images.follow, name="orders")
        self.job(self._volumes.follow, name="volumes")

    @on(GetImageOrigin)
    def origin(self, request: GetImageOrigin, turn: Turn[ImageOrigin]) -> None:
        """Say whether an image was built here."""
        self.answer_in_job(turn, self._images.origin, request.image)

    @on(ResolveImage)
    def resolve(self, request: ResolveImage, turn: Turn[str]) -> None:
        """Ask a registry with the cluster's login."""
        self.answer_in_job(turn, self._images.resolve, request.image)

    @on(MeasureDirectories)
    def measure(self, request: MeasureDirectories, turn: Turn[tuple[Directory, ...]]) -> None:
        """Answer with the directories of a volume, each with its size and last write."""
        self.answer_in_job(turn, self._volumes.measure, request)

    @on(OfferImage)
    def offer(self, request: OfferImage, turn: StreamTurn[OfferProgress]) -> None:
        """Let other nodes get an image. The push goes on if the caller leaves, for the next one."""
        self.job(self._offer, request.image, turn.sink, name="offer")

    async def _offer(self, image: str, sink: Sink[OfferProgress]) -> None:
        try:
            sink.offer(await self._images.offer(image, lambda text: sink.offer(OfferProgress(text))))
            sink.close()
        except SwarmError as error:
            sink.fail(error)


def find_directories(node: NodeContext, managers: Managers, executors: Iterable[Executor]) -> NodeDirectories | None:
    """Return the node's volume directories, which the carrier and the agent share; None if the node has no carrier."""
    for executor in executors:
        if isinstance(executor, SharesImages) and executor.engine_socket:
            access = node.ports.volume_access(executor)
            return None if access is None else NodeDirectories(access, managers, node.clock)
    return None


def find_carrier(
    node: NodeContext,
    managers: Managers,
    executors: Iterable[Executor],
    describe: Callable[[], None],
    directories: NodeDirectories | None,
) -> Callable[[], Carrier] | None:
    """How the carrier is made, if this machine has an engine that can share its images. `describe` is called when the managers
    should hear of others."""
    for executor in executors:
        if isinstance(executor, SharesImages) and executor.engine_socket:
            images = NodeImages(node, managers, node.ports.image_mover(executor, node.state), describe)
            executor.use_images(images)
            return partial(Carrier, images, NodeVolumes(images, managers, directories))
    return None
