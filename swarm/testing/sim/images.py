"""Simulated container engines with networks, and with images that nodes pass to each other. Enable them in a world with

world.executors = sharing_images(world)

A `build` puts an image into a machine's engine. A checker sees each deletion: no image that a revision needs may lose its last
copy. `EngineHooks` extends the engines, for example with volumes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Protocol, TypeVar, cast

import trio
from attrs import define, field

from swarm.ca.credentials import Credentials
from swarm.executors.base import Executor, ExecutorError, Running, Workload
from swarm.executors.capabilities import ClusterImages
from swarm.model.image import with_tag
from swarm.model.specs import ContainerSpec, NodeDescription
from swarm.plan.images.needs import digest_in, needs_of
from swarm.ports.entropy import SeededEntropy
from swarm.testing.executor import SimulatedController, SimulatedTask
from swarm.testing.sim.containers import KIND as KIND
from swarm.testing.sim.containers import ContainerController, SimulatedContainers
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind, ImageSummary, TransferRequest
from swarm.transfer.service import OnProgress, ignore_progress

R = TypeVar("R")

PORT = 4243
TRANSFER_S = (0.1, 3.0)
DELETION_S = (0.1, 5.0)


class World(Protocol):
    """The part of `testing.world.World` that is used here. Its classes import this package."""

    entropy: SeededEntropy
    nodes: dict[str, Any]
    """The `SimNode`s, by name."""
    checkers: Any
    """The `Checkers`, which know what is committed and take violations."""


@define
class EngineHooks:
    """Extensions to the engines of all machines in a world."""

    orders: dict[type, Callable[[SimMachine, Any], Awaitable[object]]] = field(factory=dict)
    """Handlers for more requests to the transfer process, by class. Each is called as `handler(machine, request)`."""
    before_prepare: list[Callable[[SimMachine, Workload], Awaitable[None]]] = field(factory=list)
    """Called before each attempt to prepare a container. May raise `ExecutorError` or `TemporaryError`."""
    before_start: list[Callable[[SimMachine, Workload], Awaitable[None]]] = field(factory=list)
    """Called before each attempt to start a container that has not started yet. May raise the same errors."""
    on_start: list[Callable[[SimMachine, SimulatedTask], None]] = field(factory=list)
    """Called once for each container, at the instant at which it starts to run."""


def build(machine: SimMachine, name: str, digest: str) -> None:
    """What `docker build` does. Every build has a digest of its own."""
    machine.images[digest] = ImageSummary(digest, with_tag(name), id=digest, size_bytes=1)


class SimMover:
    """`transfer.service.TransferService` for one run of a daemon."""

    def __init__(self, machine: SimMachine, world: World, hooks: EngineHooks | None = None) -> None:
        self._machine = machine
        self._world = world
        self._hooks = hooks or EngineHooks()
        self.removed_nodes: tuple[str, ...] = ()
        """The nodes that this daemon was last told to refuse."""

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
        return cast("R | Failure", await (self._handle(request) if hook is None else hook(self._machine, request)))

    async def _handle(self, request: object) -> object:
        images = self._machine.images
        match request:
            case transfer.GetImageInventory():
                return transfer.ImageInventory(tuple(images.values()), PORT, engine_directory="", is_disk_full=False)
            case transfer.ShareImage():
                found = [image for image in images.values() if image.name == with_tag(request.image)]
                return found[-1] if found else Failure(FailureKind.IMAGE_NOT_FOUND, "it is not here")
            case transfer.FetchImage():
                return await self._bring(request.image, request.holders)
            case transfer.ReleaseImage():
                return transfer.ImageRemoval(await self._forget(request.digest))
            case transfer.ListUnusedImages():
                used = {_digest(workload.spec.task.runtime) for workload in self._machine.tasks.running()}
                unused = [image for image in images.values() if image.id not in used]
                return transfer.UnusedImages(
                    tuple([transfer.UnusedImage(image.id, (image.name,), image.size_bytes) for image in unused])
                )
            case transfer.RemoveUnusedImage():
                return transfer.ImageRemoval(await self._forget(request.image.id))
            case transfer.MarkImagesUsed():
                return transfer.Done()
        # Ignoring a request would let the daemon believe that it was carried out.
        name = type(request).__name__
        self._world.checkers.fail(f"the simulated engine of {self._machine.name} does not know the request {name}")
        return Failure(FailureKind.ENGINE_REFUSED, f"unknown request {name}")

    async def _bring(self, image: str, holders: Sequence[str]) -> ImageSummary | Failure:
        name, _, digest = image.partition("@")
        if digest not in self._machine.images:
            await trio.sleep(self._world.entropy.uniform(*TRANSFER_S))
            sources = [self._world.nodes[address.partition(":")[0]] for address in holders]
            if not any(source.is_up and digest in source.machine.images for source in sources):
                return Failure(FailureKind.UNREACHABLE, "no node that has it accepts connections")
            build(self._machine, name, digest)
        return self._machine.images[digest]

    async def _forget(self, digest: str) -> bool:
        # Nothing can stop a deletion that the engine has begun, even if an operator deploys the image meanwhile.
        was_needed = digest in needs_of(self._world.checkers.store)
        await trio.sleep(self._world.entropy.uniform(*DELETION_S))
        if any(_digest(workload.spec.task.runtime) == digest for workload in self._machine.tasks.running()):
            return False
        self._machine.images.pop(digest, None)
        store = self._world.checkers.store
        others = [node for node in self._world.nodes.values() if digest in node.machine.images]
        if not others and was_needed and digest in needs_of(store):
            self._world.checkers.fail(f"{self._machine.name} has deleted the last copy of {digest}, which is needed")
        return True


def _digest(runtime: object) -> str:
    return digest_in(runtime.image) if isinstance(runtime, ContainerSpec) else ""


class SharingController(ContainerController):
    """A container that needs its image, and calls the engine's hooks."""

    def __init__(self, executor: SharingExecutor, workload: Workload) -> None:
        super().__init__(executor.machine.tasks, workload)
        self._executor = executor

    async def prepare(self) -> None:
        """Fetch the image from another node, if it was built in the cluster."""
        runtime, cluster = self._workload.spec.task.runtime, self._executor.cluster
        assert isinstance(runtime, ContainerSpec), "the executor accepts only containers"
        if digest_in(runtime.image) and (cluster is None or await cluster.bring(runtime.image) is None):
            raise ExecutorError(f"no node has image {runtime.image}")
        for hook in self._executor.hooks.before_prepare:
            await hook(self._executor.machine, self._workload)
        await super().prepare()

    async def start(self) -> Running:
        """Start the container, unless a hook refuses."""
        task = self._known()
        if task is None or task.started_at is None:
            for hook in self._executor.hooks.before_start:
                await hook(self._executor.machine, self._workload)
        return await super().start()

    def _begin(self, task: SimulatedTask) -> None:
        super()._begin(task)
        for hook in self._executor.hooks.on_start:
            hook(self._executor.machine, task)


class SharingExecutor(SimulatedContainers):
    """The executor `docker` with networks, images and hooks."""

    engine_socket = "simulated"

    def __init__(self, machine: SimMachine, world: World, hooks: EngineHooks | None = None) -> None:
        super().__init__(machine.tasks)
        self.machine = machine
        self.hooks = hooks or EngineHooks()
        self.mover = SimMover(machine, world, self.hooks)
        self.cluster: ClusterImages | None = None

    def use_images(self, images: ClusterImages) -> None:
        """See `SharesImages`."""
        self.cluster = images

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Add the images that others can get."""
        described = await super().describe(base)
        return described if self.cluster is None else self.cluster.described(described)

    def _new_controller(self, workload: Workload) -> SimulatedController:
        return SharingController(self, workload)


def sharing_images(world: World, hooks: EngineHooks | None = None) -> Callable[[SimMachine], Iterable[Executor]]:
    """The executors of a world whose nodes pass images on: the usual one for processes, and one for containers."""
    return lambda machine: (*simulated_executors(machine), SharingExecutor(machine, world, hooks))
