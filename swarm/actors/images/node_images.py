"""The images that this node can give to others, and the way to theirs.

A process of its own moves the bytes (`transfer`). It is started with the first image, and sleeps while it has no work. The
managers learn what this node has from its description, and name it to nodes that need an image.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TypeVar

import trio
from attrs import evolve

from swarm.actors.agent.finder import Managers
from swarm.actors.context import NodeContext
from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.capabilities import BroughtImage, RegistryLogin
from swarm.model.image import image_name, with_tag
from swarm.model.specs import HeldImage, NodeDescription
from swarm.plan.images.holders import why_unreachable
from swarm.plan.images.needs import GRANT_S, reference_of
from swarm.plan.images.registry_credentials import host_of
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind, TransferRequest, UnusedImage
from swarm.transfer.service import OnProgress, TransferService, ignore_progress
from swarm.wire.addresses import join_address, split_address
from swarm.wire.messages.images import (
    FindImage,
    FindNeededImages,
    FollowImageOrders,
    GetRegistryLogin,
    ImageHolders,
    ImageOrder,
    ImageOrigin,
    OfferProgress,
    Prunable,
    ReportImageTrouble,
    ReportUnusedImages,
    SurveyImages,
)

log = logging.getLogger(__name__)

R = TypeVar("R")

CLEAN_S = 600.0
CLEAN_CALM_S = 6 * 3600.0
"""Between two clean-ups while the disk has room. Each wakes the process."""
UNUSED_S = 7 * 86_400.0
"""An image is deleted when no revision has needed it for so long; at once when the disk is full."""
ORDERS_MAX = 64
REFRESH_S = 20.0
"""Between two questions about what the engine still has."""
RESTART_S = 2.0
START_S = 30.0
"""For the process to start on a busy machine."""
ASK_S = 10.0
KNOWN_S = 30.0
"""For the managers to learn of a new image."""
KNOWN_POLL_S = 0.1
CODES = {
    FailureKind.IMAGE_NOT_FOUND: ErrorCode.NOT_FOUND,
    FailureKind.ENGINE_REFUSED: ErrorCode.PRECONDITION,
}
"""The codes of the process's errors. All others are temporary."""


class NodeImages:
    """One node's images. Implements `executors.abilities.ClusterImages`."""

    def __init__(
        self, node: NodeContext, managers: Managers, mover: TransferService, describe_again: Callable[[], object]
    ) -> None:
        self._node = node
        self._managers = managers
        self._describe_again = describe_again
        self._process = mover
        self._is_wanted = trio.Event()
        self._started = trio.Event()
        self._held: dict[str, tuple[HeldImage, str]] = {}
        """By digest: the image, and its id in the engine."""
        self._unused: dict[str, float] = {}
        """When each image was last needed, in seconds since 1970, by its digest."""
        self._is_full = False
        self._port = 0
        """Where others reach the process; 0 until it has said so."""
        self._removed_nodes: tuple[str, ...] = ()
        """The newest list from the leader."""

    # --- the process -----------------------------------------------------------------------------------------------
    async def run(self) -> None:
        """Keep the process running, from the first image on."""
        if self._process.has_saved_state():
            self._is_wanted.set()
        await self._is_wanted.wait()
        while True:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch)
                try:
                    await self._process.run(self._node.credentials, self._node.cluster_id, self._started)
                except OSError as error:
                    log.warning("the process that moves images cannot be started: %s", error)
                nursery.cancel_scope.cancel()
            self._started = trio.Event()
            log.warning("the process that moves images has ended; it is started again")
            await trio.sleep(RESTART_S)

    async def _watch(self) -> None:
        """Keep the process's certificate and the node's description up to date."""
        await self._started.wait()
        used = self._node.credentials
        while True:
            if self._node.credentials is not used:
                used = self._node.credentials
                await self._process.set_credentials(used, self._node.cluster_id)
            await self._refresh()
            await trio.sleep(REFRESH_S)

    async def _refresh(self) -> None:
        found = await self._process.ask(transfer.GetImageInventory())
        if isinstance(found, Failure):
            return  # the engine does not answer now, and its images come back with it
        self._unused = {one.digest: one.used_at for one in found.images}
        self._is_full = found.is_disk_full
        held = {one.digest: (HeldImage(one.digest, one.name, one.size_bytes), one.id) for one in found.images}
        if (held, found.port) != (self._held, self._port):
            self._held, self._port = held, found.port
            self._describe_again()

    # --- the leader's orders ---------------------------------------------------------------------------------------
    async def follow(self) -> None:
        """Carry out the leader's orders, and delete now and then what nothing needs."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._clean_regularly)

            def take(order: ImageOrder) -> None:
                if order.removed_nodes:
                    self._removed_nodes = order.removed_nodes
                    nursery.start_soon(self._refuse_removed_nodes)
                elif order != ImageOrder():  # a sign of life
                    nursery.start_soon(self._carry_out, order)

            await self._managers.follow_leader("images", FollowImageOrders(), take, window=ORDERS_MAX)

    async def _refuse_removed_nodes(self) -> None:
        # The list is read here and not passed in, because two of these tasks may start in either order.
        await self._process.refuse_nodes(self._removed_nodes)

    async def _carry_out(self, order: ImageOrder) -> None:
        for image in order.bring:
            await self._bring_as_ordered(image)
        for digest in order.forget:
            await self._ask(transfer.ReleaseImage(digest))
        if order.clean:
            await self._clean(unused_s=0.0)
        if order.ticket:
            await self._prune_all(order)
        await self._refresh()

    async def _bring_as_ordered(self, image: str) -> None:
        try:
            if await self.bring(image) is not None:
                return
            text = "no node has it any more"
        except ExecutorError as error:
            text = str(error)
        log.warning("image %s was ordered and does not come: %s", image, text)
        with suppress(SwarmError):
            report = ReportImageTrouble(image.partition("@")[2], text)
            await self._ask_leader(report)

    async def _clean_regularly(self) -> None:
        due_at = trio.current_time()
        while True:
            await trio.sleep(CLEAN_S)
            if self._unused and (self._is_full or trio.current_time() >= due_at):
                due_at = trio.current_time() + CLEAN_CALM_S
                await self._clean(0.0 if self._is_full else UNUSED_S)
                await self._refresh()

    async def _clean(self, unused_s: float) -> None:
        """Delete images that nothing has needed for so long, if the leader agrees. What people have named themselves stays.

        On a full disk, the image that was needed least recently goes first, until there is room.
        """
        before, until = self._node.clock.now() - unused_s, trio.current_time() + GRANT_S
        unused = sorted((at, digest) for digest, at in self._unused.items() if at <= before)
        survey = SurveyImages(tuple(self._unused), tuple(digest for _, digest in unused))
        try:
            answer = await self._ask_leader(survey)
        except SwarmError as error:
            log.info("no image is deleted, since no leader answers: %s", error.text)
            return
        await self._ask(transfer.MarkImagesUsed(answer.needed))
        was_full = self._is_full
        for digest in answer.may_go:
            if trio.current_time() > until or (was_full and not self._is_full):
                return
            log.info("image %s is deleted: nothing needs it", digest)
            await self._ask(transfer.ReleaseImage(digest))
            await self._refresh()

    async def _prune_all(self, order: ImageOrder) -> None:
        """This node's part of `swarm image prune --all`: tell the leader which images nobody uses, whoever brought them, and
        delete them if it says so."""
        held = {id: digest for digest, (_, id) in self._held.items()}
        found = await self.ask_transfer(transfer.ListUnusedImages())
        if isinstance(found, Failure):
            return  # the engine does not answer, and the leader says so
        try:
            references = tuple([reference for image in found.images for reference in _references(image, held)])
            needed = {*await self._ask_leader(FindNeededImages(references))}
            free = [image for image in found.images if needed.isdisjoint(_references(image, held))]
            await self._ask_leader(ReportUnusedImages(order.ticket, tuple([_prunable(image, held) for image in free])))
            if not order.clean_all:
                return
            await self._clean(unused_s=0.0)
            for image in free:
                # A service may need it by now.
                if not await self._ask_leader(FindNeededImages(_references(image, held))):
                    log.info("image %s is deleted: no container uses it", next(iter(image.names), image.id))
                    await self.ask_transfer(transfer.RemoveUnusedImage(image))
        except SwarmError as error:
            log.info("no more images are deleted, since no leader answers: %s", error.text)

    async def _ask_leader(self, request: Request[R]) -> R:
        return await self._managers.ask_leader("images", request, timeout_s=ASK_S)

    async def ask_transfer(self, request: TransferRequest[R]) -> R | Failure:
        """Send a request to the transfer process, and make sure that the node advertises the process's port."""
        result = await self._ask(request)
        if not self._port:
            await self._refresh()
        return result

    async def _ask(self, request: TransferRequest[R], on_progress: OnProgress = ignore_progress) -> R | Failure:
        """The result of an order, for which the process is started if necessary."""
        await self._start()
        return await self._process.ask(request, on_progress)

    async def _start(self) -> None:
        self._is_wanted.set()
        with trio.move_on_after(START_S):
            await self._started.wait()

    # --- for the executor ------------------------------------------------------------------------------------------
    def described(self, base: NodeDescription) -> NodeDescription:
        if not self._port:
            return base
        images = tuple([image for _, (image, _) in sorted(self._held.items())])
        return evolve(base, images=images, images_port=self._port)

    async def bring(self, image: str) -> BroughtImage | None:
        name, _, digest = image.partition("@")
        name = with_tag(name)
        known, id = self._held.get(digest, (None, ""))
        if known is not None and known.name == name:
            return BroughtImage(id, name)
        found = await self._holders(digest, name)
        if found is None or not (found.holders or found.is_yours):
            return None
        if not self._port:
            await self._start()
            await self._refresh()
        addresses = tuple([each.address for each in found.holders])
        me = join_address(found.host, self._port)
        recorded = f"{found.offered_name}@{digest}" if found.offered_name else image
        result = await self._ask(transfer.FetchImage(recorded, addresses, me, found.may_assign_name))
        if isinstance(result, Failure):
            if result.kind is FailureKind.UNREACHABLE and not found.holders:
                return None  # it was deleted here, and the managers do not know that yet
            raise _failure(image, found, result)
        await self._refresh()
        return BroughtImage(result.id, name)

    async def is_held(self, image: str) -> bool:
        digest = image.partition("@")[2]
        if not digest or digest in self._held:
            return bool(digest)
        found = await self._holders(digest)
        return found is not None and bool(found.holders)

    async def login(self, image: str) -> RegistryLogin | None:
        try:
            found = await self._ask_leader(GetRegistryLogin(host_of(image)))
        except SwarmError as error:
            log.info("the managers give no login for the registry of %s: %s", image, error.text)
            return None
        if not found.username:
            return None
        hours = max(0.0, self._node.clock.now() - found.renewed_at) / 3600
        return RegistryLogin(found.username, found.password, f"{hours:.0f} hours old" if hours >= 2 else "new")

    async def _holders(self, digest: str, name: str = "") -> ImageHolders | None:
        """The nodes that have an image. None while no leader answers, or from an older one."""
        try:
            return await self._ask_leader(FindImage(digest, name))
        except SwarmError as error:
            log.info("the managers do not say who has image %s: %s", digest, error.text)
            return None

    # --- for this machine's operators ------------------------------------------------------------------------------
    async def origin(self, image: str) -> ImageOrigin:
        """Where an image of the engine comes from. Raises `SwarmError`."""
        result = await self._ask(transfer.GetImageProvenance(image))
        found = _checked(result)
        return ImageOrigin(found.is_built, found.registry_digests, found.shared_digest)

    async def resolve(self, image: str) -> str:
        """The digest of an image in its registry, for the cluster's login. Raises `SwarmError`."""
        login = await self.login(image)
        if login is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"the cluster has no login for {host_of(image)}")
        found = await self._ask(transfer.ResolveDigest(image, login.username, login.password))
        return _checked(found).digest

    async def offer(self, image: str, say: Callable[[str], object]) -> OfferProgress:
        """Let other nodes get an image of the engine. Returns once the managers know. Raises `SwarmError`."""
        result = await self._ask(transfer.ShareImage(image), say)
        offered = _checked(result)
        await self._refresh()
        asked_until = trio.current_time() + KNOWN_S
        while trio.current_time() < asked_until:
            found = await self._ask_leader(FindImage(offered.digest))
            if found.is_yours:
                return OfferProgress("", offered.digest, offered.size_bytes)
            await trio.sleep(KNOWN_POLL_S)
        raise SwarmError(ErrorCode.UNAVAILABLE, f"the managers do not know of image {image} yet; try again")


def _checked(result: R | Failure) -> R:
    if isinstance(result, Failure):
        raise SwarmError(CODES.get(result.kind, ErrorCode.UNAVAILABLE), result.text)
    return result


def _failure(image: str, found: ImageHolders, result: Failure) -> ExecutorError:
    """The error for a task whose image did not come."""
    name = image_name(image)
    if result.kind is FailureKind.UNREACHABLE:
        ready, silent = ([each.name for each in found.holders if each.is_ready is wanted] for wanted in (True, False))
        _, port = split_address(found.holders[0].address)
        return TemporaryError(why_unreachable(image, ready, silent, port))
    if result.kind is FailureKind.NO_SPACE:
        return TemporaryError(f"no room for image {name}: {result.text}; swarm image prune frees what is not needed")
    if result.kind is FailureKind.ENGINE_REFUSED:
        return ExecutorError(f"image {name} came from another node, and the engine refuses it: {result.text}")
    return TemporaryError(f"waiting for image {name}: {result.text}")


def _references(image: UnusedImage, held: Mapping[str, str]) -> tuple[str, ...]:
    """All that a service may call an unused image. `held` are the digests of those that nodes pass to each other, by id."""
    own = [held[image.id]] if image.id in held else []
    return (image.id, *map(reference_of, image.names), *own)


def _prunable(image: UnusedImage, held: Mapping[str, str]) -> Prunable:
    name, id = next(iter(image.names), "<none>").partition("@")[0], image.id
    return Prunable("", name, held.get(id, id), image.size_bytes)
