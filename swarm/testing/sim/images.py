"""Simulates container engines with networks, and with images that nodes transfer to each other.

To enable them in a world, set `world.executors = make_sharing_executors(world)`.

`build_image` adds an image to a host's engine. Every deletion is checked: an image that a revision needs must not lose
its last replica. `EngineHooks` extends the engines, for example with volumes.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Protocol, TypeVar, cast

import cattrs
import trio
from attrs import asdict, define, evolve, field

from swarm.ca.credentials import Credentials
from swarm.executors.base import Executor, ExecutorError, Exit, Running, Workload
from swarm.executors.capabilities import ClusterImages
from swarm.executors.database_guard import DatabaseGuard
from swarm.model.image import add_default_tag
from swarm.model.specs import ContainerSpec, NodeDescription, SharedName
from swarm.plan.images.needs import extract_digest, find_image_consumers
from swarm.plan.nodes.served_databases import list_held_databases
from swarm.ports.entropy import SeededEntropy
from swarm.testing.executor import SimulatedController, SimulatedTask, has_health_check
from swarm.testing.sim.containers import CONTAINER_RUNTIME_KIND as CONTAINER_RUNTIME_KIND
from swarm.testing.sim.containers import SimulatedContainerController, SimulatedContainers
from swarm.testing.sim.inventory import SimGuardedContainer, SimInventory
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.sim.writers import describe_writer, read_content
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind, ImageSummary, TransferRequest
from swarm.transfer.service import OnProgress, ignore_progress

R = TypeVar("R")

TRANSFER_PORT = 4243
TRANSFER_TIME_RANGE_S = (0.1, 3.0)
DELETION_TIME_RANGE_S = (0.1, 5.0)


class ImageWorld(Protocol):
    """The subset of `testing.world.World` that this module uses. The real class cannot be imported here, because its
    module imports this package.
    """

    entropy: SeededEntropy
    nodes: dict[str, Any]
    """The `SimNode`s, by name."""
    checkers: Any
    """The world's `Checkers`, which hold the committed state and record violations."""


@define
class SimRegistry:
    """The registry that has every image without a digest."""

    error: type[ExecutorError] | None = None
    """The kind of error with which pulls fail; None while the registry works."""
    pull_s: float = 0.0
    pulled: set[tuple[str, str]] = field(factory=set)
    """The pairs of a host's name and an image that the host has."""

    async def pull(self, host: str, image: str) -> None:
        """Return once the host has the image. Raises `ExecutorError`."""
        if (host, image) in self.pulled:
            return
        if self.pull_s:
            await trio.sleep(self.pull_s)
        if self.error:
            raise self.error(f"image {image} is not on this node and cannot be pulled: toomanyrequests")
        self.pulled.add((host, image))


@define
class EngineHooks:
    """Hooks that extend the simulated engines of all hosts in a world."""

    orders: dict[type, Callable[[SimMachine, Any], Awaitable[object]]] = field(factory=dict)
    """Handlers for additional types of transfer process requests, by request class. Each is called as `handler(machine,
    request)`.
    """
    before_prepare: list[Callable[[SimMachine, Workload], Awaitable[None]]] = field(factory=list)
    """Callbacks that run before each attempt to prepare a container. They may raise `ExecutorError` or `TemporaryError`."""
    before_start: list[Callable[[SimMachine, Workload], Awaitable[None]]] = field(factory=list)
    """Callbacks that run before each attempt to start a container that has not started yet. They may raise
    `ExecutorError` or `TemporaryError`.
    """
    on_start: list[Callable[[SimMachine, SimulatedTask], None]] = field(factory=list)
    """Callbacks that run once for each container, at the instant it starts running."""
    registry: SimRegistry = field(factory=SimRegistry)


def build_image(machine: SimMachine, name: str, digest: str) -> None:
    """Add an image to a host's engine, as `docker build` does. Every build must have a unique digest."""
    machine.images[digest] = ImageSummary(digest, add_default_tag(name), id=digest, size_bytes=1)


class SimImageMover:
    """A simulated `transfer.service.TransferService` for one daemon incarnation."""

    def __init__(self, machine: SimMachine, world: ImageWorld, hooks: EngineHooks | None = None) -> None:
        self._machine = machine
        self._world = world
        self._hooks = hooks or EngineHooks()
        self.removed_nodes: tuple[str, ...] = ()
        """The IDs of the removed nodes from the most recent `refuse_nodes` call. The transfer process must refuse
        connections from these nodes.
        """
        self.uploads: dict[str, transfer.BeginUpload] = {}
        """The uploads that have begun and have not been ended, by ID."""

    def has_saved_state(self) -> bool:
        return bool(self._machine.images)

    async def run(self, credentials: Credentials, cluster_id: str, started: trio.Event) -> None:
        started.set()
        await trio.sleep_forever()

    async def set_credentials(self, credentials: Credentials, cluster_id: str) -> None:
        await trio.lowlevel.checkpoint()

    async def refuse_nodes(self, node_ids: Sequence[str]) -> None:
        self.removed_nodes = tuple(node_ids)
        await trio.lowlevel.checkpoint()

    async def ask(self, request: TransferRequest[R], on_progress: OnProgress = ignore_progress) -> R | Failure:
        await trio.lowlevel.checkpoint()
        hook = self._hooks.orders.get(type(request))
        return cast(
            "R | Failure",
            await (self._handle_transfer_request(request) if hook is None else hook(self._machine, request)),
        )

    async def _handle_transfer_request(self, request: object) -> object:
        images = self._machine.images
        match request:
            case transfer.GetImageInventory():
                return transfer.ImageInventory(
                    tuple(images.values()), TRANSFER_PORT, engine_directory="", is_disk_full=False
                )
            case transfer.ShareImage():
                matches = [image for image in images.values() if image.name == add_default_tag(request.image)]
                return (
                    matches[-1]
                    if matches
                    else Failure(FailureKind.IMAGE_NOT_FOUND, "the image does not exist on this node")
                )
            case transfer.FetchImage():
                fetched = await self._fetch_image(request.image, request.holders)
                if isinstance(fetched, ImageSummary) and not fetched.names:
                    fetched = images[fetched.digest] = evolve(fetched, names=request.names)
                return fetched
            case transfer.ExportImage():
                return self._export_image(request)
            case transfer.ImportImage():
                return await self._import_image(request)
            case transfer.BeginUpload():
                self.uploads[request.upload_id] = request
                return transfer.MissingLayers(request.layers)
            case transfer.WriteUpload():
                return transfer.Done()
            case transfer.FinishUpload():
                return await self._import_upload(request.upload_id)
            case transfer.AbortUpload():
                self.uploads.pop(request.upload_id, None)
                return transfer.Done()
            case transfer.ReleaseImage():
                return transfer.ImageRemoval(await self._delete_image(request.digest))
            case transfer.ListUnusedImages():
                used = {
                    _get_image_digest(workload.spec.task.runtime) for workload in self._machine.tasks.list_running()
                }
                unused = [image for image in images.values() if image.id not in used]
                return transfer.UnusedLocalImages(
                    tuple([transfer.UnusedImage(image.id, (image.name,), image.size_bytes) for image in unused])
                )
            case transfer.RemoveUnusedImage():
                return transfer.ImageRemoval(await self._delete_image(request.image.id))
            case transfer.InspectProject():
                return transfer.FoundProjects(())
            case transfer.ChangeProject():
                return Failure(FailureKind.ENGINE_REFUSED, "the engine has no Compose projects")
            case transfer.MarkImagesUsed():
                return transfer.Done()
        # Ignoring a request would let the daemon believe that it was carried out.
        name = type(request).__name__
        self._world.checkers.fail(
            f"the simulated engine on {self._machine.name} received an unsupported request: {name}"
        )
        return Failure(FailureKind.ENGINE_REFUSED, f"unknown request {name}")

    async def _fetch_image(self, image: str, holders: Sequence[str]) -> ImageSummary | Failure:
        name, _, digest = image.partition("@")
        if digest not in self._machine.images:
            await trio.sleep(self._world.entropy.uniform(*TRANSFER_TIME_RANGE_S))
            sources = [self._world.nodes[address.partition(":")[0]] for address in holders]
            if not any(source.is_up and digest in source.machine.images for source in sources):
                return Failure(FailureKind.UNREACHABLE, "none of the nodes that hold the image is reachable")
            build_image(self._machine, name, digest)
        return self._machine.images[digest]

    def _export_image(self, request: transfer.ExportImage) -> transfer.Done | Failure:
        image = self._machine.images.get(request.digest)
        if image is None:
            return Failure(FailureKind.IMAGE_NOT_FOUND, "this node no longer has the image")
        record = asdict(evolve(image, names=tuple(dict.fromkeys((*image.names, *request.names)))))
        self._machine.restic.directories.write(Path(request.directory), {request.digest: json.dumps(record).encode()})
        return transfer.Done()

    async def _import_image(self, request: transfer.ImportImage) -> ImageSummary | Failure:
        await trio.sleep(self._world.entropy.uniform(*TRANSFER_TIME_RANGE_S))
        record = self._machine.restic.directories.read(Path(request.directory)).get(request.digest)
        if record is None:
            return Failure(FailureKind.TEMPORARY, "the backup does not contain the requested image")
        image = self._machine.images[request.digest] = cattrs.structure(json.loads(record), ImageSummary)
        return image

    async def _import_upload(self, upload_id: str) -> ImageSummary | Failure:
        """Add an uploaded image to the engine. Its ID serves as its digest."""
        await trio.sleep(self._world.entropy.uniform(*TRANSFER_TIME_RANGE_S))
        upload = self.uploads.get(upload_id)
        if upload is None:
            return Failure(FailureKind.UPLOAD_REJECTED, "the upload was interrupted")
        digest, names = upload.image_id, (SharedName(upload.name, trio.current_time(), True, upload.deployer),)
        self._machine.images[digest] = ImageSummary(
            digest, upload.name, digest, 1, platform=upload.platform, names=names
        )
        return self._machine.images[digest]

    async def _delete_image(self, digest: str) -> bool:
        # A deletion that the engine has started cannot be stopped, even if an operator deploys the image in the meantime.
        was_needed = self._is_needed(digest)
        await trio.sleep(self._world.entropy.uniform(*DELETION_TIME_RANGE_S))
        if any(
            _get_image_digest(workload.spec.task.runtime) == digest for workload in self._machine.tasks.list_running()
        ):
            return False
        self._machine.images.pop(digest, None)
        others = [node for node in self._world.nodes.values() if digest in node.machine.images]
        if not others and was_needed and self._is_needed(digest):
            self._world.checkers.fail(
                f"{self._machine.name} deleted the last replica of image {digest}, which a service still needs"
            )
        return True

    def _is_needed(self, digest: str) -> bool:
        checkers = self._world.checkers
        consumers = find_image_consumers(checkers.store).get(digest, ())
        return any(consumer.is_recent or not checkers.has_pruned_rollbacks for consumer in consumers)


def _get_image_digest(runtime: object) -> str:
    return extract_digest(runtime.image) if isinstance(runtime, ContainerSpec) else ""


class ImageSharingController(SimulatedContainerController):
    """The controller of a simulated container. It makes sure that the container's image is present, and runs the
    `EngineHooks`.
    """

    def __init__(self, executor: SharingExecutor, workload: Workload) -> None:
        super().__init__(executor.machine.tasks, workload)
        self._executor = executor

    async def prepare(self) -> None:
        """Fetch the image from another node, if it was built in the cluster."""
        runtime = self._workload.spec.task.runtime
        assert isinstance(runtime, ContainerSpec), "expected a container spec; this executor runs only containers"
        await self._executor.prefetch_image(runtime.image, runtime.registry_auth)
        for hook in self._executor.hooks.before_prepare:
            await hook(self._executor.machine, self._workload)
        await super().prepare()

    async def start(self) -> Running:
        """Start the container, unless a `before_start` hook raises an error."""
        task = self._find_task()
        if task is None or task.started_at is None:
            for hook in self._executor.hooks.before_start:
                await hook(self._executor.machine, self._workload)
        data = self._executor.inventory.describe(self._workload) if self._workload.data_check else None
        if data is None or not list_held_databases(data):
            return await super().start()
        container = SimGuardedContainer(self._machine, self._workload.task_id)
        return await DatabaseGuard(data, container, has_health_check=has_health_check(self._workload)).hold(
            super().start
        )

    async def wait(self) -> Exit:
        self._executor.inventory.watch(self._workload)
        return await super().wait()

    async def has_written_database(self) -> bool | None:
        """Return True if the task can write to a database. Simulated volumes have no SQLite files."""
        await trio.lowlevel.checkpoint()
        writer = (task := self._find_task()) and describe_writer(task)
        return any(
            read_content(self._machine, str(it.path)).is_database for it in (writer.directories if writer else ())
        )

    async def shutdown(self) -> Exit:
        self._executor.inventory.record_databases(self._workload.task_id)
        return await super().shutdown()

    def _start_task(self, task: SimulatedTask) -> None:
        super()._start_task(task)
        for hook in self._executor.hooks.on_start:
            hook(self._executor.machine, task)
        self._executor.inventory.record_start(task)


class SharingExecutor(SimulatedContainers):
    """The simulated `docker` executor with networks, image sharing and hooks."""

    engine_socket = "simulated"

    def __init__(self, machine: SimMachine, world: ImageWorld, hooks: EngineHooks | None = None) -> None:
        super().__init__(machine.tasks)
        self.machine = machine
        self.hooks = hooks or EngineHooks()
        self.inventory = SimInventory(machine)
        self.mover = SimImageMover(machine, world, self.hooks)
        self.cluster: ClusterImages | None = None

    def use_images(self, images: ClusterImages) -> None:
        """Set the source of images that were built in the cluster. See `SharesImages`."""
        self.cluster = images

    async def prefetch_image(self, image: str, registry_auth: str) -> None:
        """Fetch the image from another node if it was built in the cluster, or else from the registry."""
        if not extract_digest(image):
            await self.hooks.registry.pull(self.machine.name, image)
        elif self.cluster is None or await self.cluster.bring(image) is None:
            raise ExecutorError(f"no node has image {image}")

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Return the node description, extended with the images that this node shares."""
        described = await super().describe(base)
        return described if self.cluster is None else self.cluster.described(described)

    def _new_controller(self, workload: Workload) -> SimulatedController:
        return ImageSharingController(self, workload)


def make_sharing_executors(
    world: ImageWorld, hooks: EngineHooks | None = None
) -> Callable[[SimMachine], Iterable[Executor]]:
    """Return an executor factory for a world whose nodes share images. It creates the default process executor and a
    container executor.
    """
    return lambda machine: (*simulated_executors(machine), SharingExecutor(machine, world, hooks))
