"""Images that are built on a node and exist in no registry, deployed and pruned at any time.

The simulated engine checks that no node deletes the last copy of an image that a revision needs.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from swarm.model.specs import Platform, ServiceSpec
from swarm.plan.images.needs import find_image_consumers
from swarm.testing.faults import pick_manager
from swarm.testing.sim.images import build_image
from swarm.wire.messages.image_uploads import CompleteUpload, SendLayerChunk, UploadImage
from swarm.wire.messages.images import (
    CreateRegistryLogin,
    OfferImage,
    PruneAllImages,
    PruneImages,
    RemoveImages,
    RenewRegistryLogin,
    SpreadImage,
)
from tests.sim.storm.features.base import Action, Feature
from tests.sim.storm.features.containers import REGISTRY_IMAGE, is_container, with_runtime

NAME = "app"


class Images(Feature):
    name = "images"
    requires = ("containers",)
    _builds = 0

    async def after_boot(self) -> None:
        await self._build()

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if not is_container(spec):
            return spec
        digests = self._listed_digests()
        if not digests or self.draw.one_in(3):
            return with_runtime(spec, image=REGISTRY_IMAGE)
        return with_runtime(spec, image=f"{NAME}:latest@{self.draw.pick(digests)}")

    def actions(self) -> Sequence[Action]:
        return (
            self.deploy,
            self.deploy,
            self.deploy_missing,
            self.upload,
            self.spread,
            self.prune,
            self.remove,
            self.renew_login,
        )

    async def deploy(self) -> None:
        """Build an image, and update a service to it."""
        name = self.pick_service(is_container).spec.name
        digest = await self._build()
        await self.story.update(name, lambda spec: with_runtime(spec, image=f"{NAME}:latest@{digest}"))

    async def upload(self) -> None:
        """Upload an image through any manager, and update a service to it. Some clients vanish before they finish."""
        name, manager = self.pick_service(is_container).spec.name, pick_manager(self.world)
        self._builds += 1
        digest = f"sha256:{self._builds:064}"
        opening = UploadImage(NAME, digest, (digest,), Platform("amd64", "linux"))
        async with self.world.stream(manager, opening, to="uploads") as tickets:
            async for ticket in tickets:
                await self.world.ask(manager, SendLayerChunk(ticket.upload_id, digest, b"", True), to="uploads")
                if self.draw.one_in(4):
                    return
                await self.world.ask(manager, CompleteUpload(ticket.upload_id), to="uploads")
                break
            else:
                return
        await self.story.update(name, lambda spec: with_runtime(spec, image=f"{NAME}:latest@{digest}"))

    async def deploy_missing(self) -> None:
        """Update a service to an image that no node has until the cluster heals. No healthy task may stop for it."""
        self._builds += 1
        image = f"{NAME}:latest@sha256:{self._builds:064}"
        await self.story.update(self.pick_service(is_container).spec.name, lambda spec: with_runtime(spec, image=image))

    async def spread(self) -> None:
        await self.story.ask(SpreadImage(self.draw.pick(self._listed_digests())))

    async def prune(self) -> None:
        if self.draw.one_in(5):
            self.world.checkers.has_pruned_rollbacks = True
            await self.story.ask(PruneImages(keep=1))
        else:
            await self.story.ask(PruneImages() if self.draw.one_in(2) else PruneAllImages())

    async def remove(self) -> None:
        await self.story.ask(RemoveImages((self.draw.pick(self._listed_digests()),)))

    async def renew_login(self) -> None:
        """Ask to renew a login that does not exist, or to create one without a command. A successful request would run
        a real process.
        """
        host = REGISTRY_IMAGE.partition("/")[0]
        await self.story.ask(RenewRegistryLogin(host) if self.draw.one_in(2) else CreateRegistryLogin(host, "bot", ""))

    async def heal(self) -> None:
        """Reload the needed images that no node has any longer, for example because they were lost with a machine."""
        for digest in sorted(find_image_consumers(self.store)):
            machines = [node.machine for node in self.world.nodes.values() if node.node_id]
            if not any(digest in machine.images for machine in machines):
                await self.story.retry(partial(self._offer, digest))

    def _listed_digests(self) -> list[str]:
        """Return the digests that `swarm image ls` shows."""
        return sorted({image.digest for node in self.store.nodes() for image in node.description.images})

    async def _build(self) -> str:
        self._builds += 1
        digest = f"sha256:{self._builds:064}"
        await self._offer(digest)
        return digest

    async def _offer(self, digest: str) -> None:
        """Put the image into a manager's engine, and offer it to the other nodes."""
        name = pick_manager(self.world)
        images = self.world.nodes[name].machine.images
        images.pop(digest, None)  # the name resolves to the image that was added last
        build_image(self.world.nodes[name].machine, NAME, digest)
        async with self.world.stream(name, OfferImage(NAME), to="carrier") as inlet:
            async for _ in inlet:
                pass
