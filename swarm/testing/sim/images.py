"""Simulated engines whose images nodes pass to each other. Enable them in a world with

world.executors = sharing_images(world)

A `build` puts an image into a machine's engine. A checker sees each deletion: no image that a revision needs may lose its last
copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Protocol

import trio

from swarm.ca.credentials import Credentials
from swarm.executors.abilities import ClusterImages
from swarm.executors.base import Executor, ExecutorError
from swarm.model.image import with_tag
from swarm.model.specs import ContainerSpec, NodeDescription
from swarm.plan.images.needs import digest_in, needs_of
from swarm.ports.entropy import SeededEntropy
from swarm.testing.executor import SimulatedController, SimulatedExecutor
from swarm.testing.sim.machine import SimMachine, simulated_executors

KIND = "docker"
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


def build(machine: SimMachine, name: str, digest: str) -> None:
    """What `docker build` does. Every build has a digest of its own."""
    machine.images[digest] = {
        "digest": digest, "name": with_tag(name), "id": digest, "size_bytes": 1, "is_brought": False, "used_at": 0.0
    }  # fmt: skip


class SimMover:
    """`ports.image_mover.ImageMover` for one run of a daemon."""

    def __init__(self, machine: SimMachine, world: World) -> None:
        self._machine = machine
        self._world = world

    def has_images(self) -> bool:
        return bool(self._machine.images)

    async def run(self, credentials: Credentials, cluster_id: str, started: trio.Event) -> None:
        started.set()
        await trio.sleep_forever()

    async def use(self, credentials: Credentials, cluster_id: str) -> None:
        await trio.lowlevel.checkpoint()

    async def ask(self, do: str, say: Callable[[str], object] = lambda text: None, **order: Any) -> dict[str, Any]:
        await trio.lowlevel.checkpoint()
        images = self._machine.images
        if do == "held":
            return {"images": [*images.values()], "port": PORT, "is_full": False}
        if do == "offer":
            found = [image for image in images.values() if image["name"] == with_tag(order["image"])]
            return {"image": found[-1]} if found else {"error": "it is not here", "kind": "missing"}
        if do == "bring":
            return await self._bring(order["image"], order["holders"])
        if do == "forget":
            return {"gone": await self._forget(order["digest"])}
        if do == "unused":
            used = {_digest(workload.spec.task.runtime) for workload in self._machine.tasks.running()}
            return {"images": [{**image, "names": [image["name"]]} for id, image in images.items() if id not in used]}
        if do == "remove":
            return {"gone": await self._forget(order["image"]["id"])}
        return {}

    async def _bring(self, image: str, holders: list[str]) -> dict[str, Any]:
        name, _, digest = image.partition("@")
        if digest not in self._machine.images:
            await trio.sleep(self._world.entropy.uniform(*TRANSFER_S))
            sources = [self._world.nodes[address.partition(":")[0]] for address in holders]
            if not any(source.is_up and digest in source.machine.images for source in sources):
                return {"error": "no node that has it accepts connections", "kind": "unreachable"}
            build(self._machine, name, digest)
        return {"image": self._machine.images[digest]}

    async def _forget(self, digest: str) -> bool:
        await trio.sleep(self._world.entropy.uniform(*DELETION_S))
        if any(_digest(workload.spec.task.runtime) == digest for workload in self._machine.tasks.running()):
            return False
        self._machine.images.pop(digest, None)
        store = self._world.checkers.store
        others = [node for node in self._world.nodes.values() if digest in node.machine.images]
        if not others and digest in needs_of(store):
            self._world.checkers.fail(f"{self._machine.name} has deleted the last copy of {digest}, which is needed")
        return True


def _digest(runtime: object) -> str:
    return digest_in(runtime.image) if isinstance(runtime, ContainerSpec) else ""


class SharingExecutor(SimulatedExecutor):
    """The executor `docker`, whose tasks need their images."""

    engine_socket = "simulated"

    def __init__(self, machine: SimMachine, world: World) -> None:
        super().__init__(machine.tasks, KIND)
        self.mover = SimMover(machine, world)
        self.cluster: ClusterImages | None = None

    def use_images(self, images: ClusterImages) -> None:
        """See `SharesImages`."""
        self.cluster = images

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Add the images that others can get."""
        described = await super().describe(base)
        return described if self.cluster is None else self.cluster.described(described)

    def controller(self, workload: Any) -> SimulatedController:
        """One that gets its image first."""
        made = super().controller(workload)
        prepare, image = made.prepare, workload.spec.task.runtime.image

        async def prepare_with_image() -> None:
            if digest_in(image) and (self.cluster is None or await self.cluster.bring(image) is None):
                raise ExecutorError(f"no node has image {image}")
            await prepare()

        made.prepare = prepare_with_image  # type: ignore[method-assign]
        return made


def sharing_images(world: World) -> Callable[[SimMachine], Iterable[Executor]]:
    """The executors of a world whose nodes pass images on: the usual one for processes, and one for containers."""
    return lambda machine: (*simulated_executors(machine), SharingExecutor(machine, world))
