"""Manages the images that this node serves to other nodes, and fetches images from them.

A separate process (`transfer`) transfers the data. It is started when the first image needs it, and sleeps while it has
no work. The managers learn this node's images from its description, and refer nodes that need an image to it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TypeVar

import trio
from attrs import evolve

from swarm.actors.agent.finder import ManagerPool
from swarm.actors.context import NodeContext
from swarm.actors.images.pulled_images import PulledImageCleaner
from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.capabilities import ClusterRegistryCredentials, RecordsPulledImages, SharedImage
from swarm.executors.data_mounts import DataInventory
from swarm.model.image import NO_SPACE_HINT, add_default_tag, format_image_name, is_imported_name, is_no_space_error
from swarm.model.specs import HostedImage, ImagePlatforms, NodeDescription
from swarm.plan.images.holders import explain_unreachable_holders
from swarm.plan.images.needs import IMAGE_DELETION_GRANT_TTL_S, normalize_image_reference
from swarm.plan.images.registry_credentials import get_registry_host
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.scope import run_shielded
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind, TransferRequest, UnusedImage
from swarm.transfer.service import OnProgress, TransferService, ignore_progress
from swarm.wire.addresses import join_address, split_address
from swarm.wire.messages.image_uploads import (
    ENGINE_REFUSED_DETAIL,
    CompleteUpload,
    ImportedImage,
    OpenUploadOnNode,
    SendLayerChunk,
    UploadTicket,
)
from swarm.wire.messages.images import (
    FindImage,
    FindNeededImages,
    FollowImageInstructions,
    GetRegistryLogin,
    ImageHolders,
    ImageInstructions,
    ImageOrigin,
    OfferProgress,
    PrunableImage,
    ReportImageError,
    ReportUnusedImages,
    SurveyImages,
)

log = logging.getLogger(__name__)

R = TypeVar("R")

CLEANUP_CHECK_INTERVAL_S = 600.0
CLEANUP_INTERVAL_S = 6 * 3600.0
"""Seconds between cleanups while the disk is not full. Each cleanup wakes the transfer process."""
UNUSED_IMAGE_RETENTION_S = 7 * 86_400.0
"""Seconds to keep an image after no service revision needs it anymore. If the disk is full, the image is deleted
immediately.
"""
INSTRUCTION_STREAM_WINDOW = 64
REFRESH_INTERVAL_S = 20.0
"""Seconds between checks of which images the engine still has."""
RESTART_DELAY_S = 2.0
PROCESS_START_TIMEOUT_S = 30.0
"""Seconds to wait for the transfer process to start, allowing for a busy host."""
LEADER_TIMEOUT_S = 10.0
IMAGE_OFFER_TIMEOUT_S = 30.0
"""Seconds to wait for the managers to learn of a newly offered image."""
OFFER_POLL_INTERVAL_S = 0.1
ERROR_CODES_BY_KIND = {
    FailureKind.IMAGE_NOT_FOUND: ErrorCode.NOT_FOUND,
    FailureKind.ENGINE_REFUSED: ErrorCode.PRECONDITION,
    FailureKind.UPLOAD_REJECTED: ErrorCode.INVALID,
}
"""The error code for each kind of transfer process error. All other kinds are temporary."""


class NodeImages:
    """The component that serves, fetches and cleans up one node's distributed images. It implements
    `executors.capabilities.ClusterImages`.
    """

    def __init__(
        self,
        node: NodeContext,
        managers: ManagerPool,
        transfer_service: TransferService,
        refresh_description: Callable[[], object],
        puller: RecordsPulledImages | None = None,
        inventory: DataInventory | None = None,
    ) -> None:
        self._node = node
        self._managers = managers
        self._describe_again = refresh_description
        self._process = transfer_service
        self._inventory = inventory
        self._deletion_lock = trio.Lock()
        """Held from the request that asks the leader whether an old image is needed until the image is deleted."""
        self._is_wanted = trio.Event()
        self._started = trio.Event()
        self._held: dict[str, tuple[HostedImage, str]] = {}
        """The images that this node serves, keyed by digest. Each value pairs the image with its ID in the engine."""
        self._unused: dict[str, float] = {}
        """The Unix time at which each image was last needed, by digest."""
        self._is_full = False
        self._port = 0
        """The port on which the transfer process listens for other nodes, or 0 until the process has reported its port."""
        self._removed_nodes: tuple[str, ...] = ()
        """The latest list of removed nodes from the leader."""
        self._open_uploads: dict[str, str] = {}
        """The image names of the uploads that accept data, by upload ID."""
        self._pulled: PulledImageCleaner | None = None
        if puller is not None:
            self._pulled = PulledImageCleaner(puller, node.clock, self._send_leader_request)
            puller.pulled_images.on_change = refresh_description

    # --- the process -----------------------------------------------------------------------------------------------
    async def run(self) -> None:
        """Start the transfer process once it is first needed, and restart it whenever it exits."""
        if self._process.has_saved_state():
            self._is_wanted.set()
        await self._is_wanted.wait()
        while True:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run_refresh_loop)
                try:
                    await self._process.run(self._node.credentials, self._node.cluster_id, self._started)
                except OSError as error:
                    log.warning("cannot start the image transfer process: %s", error)
                nursery.cancel_scope.cancel()
            if self._started.is_set():  # otherwise requests may still be waiting for this event
                self._started = trio.Event()
            log.warning("the image transfer process has exited; restarting it")
            await trio.sleep(RESTART_DELAY_S)

    async def _run_refresh_loop(self) -> None:
        """Keep the transfer process's certificate and the node's description up to date."""
        await self._started.wait()
        used = self._node.credentials
        while True:
            if self._node.credentials is not used:
                used = self._node.credentials
                await self._process.set_credentials(used, self._node.cluster_id)
            await self._refresh_served_images()
            await trio.sleep(REFRESH_INTERVAL_S)

    async def _refresh_served_images(self) -> None:
        image_list = await self._process.ask(transfer.GetImageInventory())
        if isinstance(image_list, Failure):
            return  # the engine is not responding; keep the list, since its images return with it
        self._unused = {image.digest: image.used_at for image in image_list.images}
        self._is_full = image_list.is_disk_full
        images = {
            image.digest: (
                HostedImage(image.digest, image.name, image.size_bytes, image.platform, image.names),
                image.id,
            )
            for image in image_list.images
        }
        if (images, image_list.port) != (self._held, self._port):
            self._held, self._port = images, image_list.port
            self._describe_again()

    # --- the leader's requests -----------------------------------------------------------------------------------------
    async def follow(self) -> None:
        """Carry out the leader's image requests, and periodically delete images that are no longer needed."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_cleanup_loop)
            if self._pulled is not None:
                nursery.start_soon(self._pulled.run_refresh_loop)

            def handle_request(instructions: ImageInstructions) -> None:
                if instructions.removed_nodes:
                    self._removed_nodes = instructions.removed_nodes
                    nursery.start_soon(self._refuse_removed_nodes)
                elif instructions != ImageInstructions():  # an empty request is a heartbeat
                    nursery.start_soon(self._execute_instructions, instructions)

            await self._managers.follow_leader(
                "images", FollowImageInstructions(), handle_request, window=INSTRUCTION_STREAM_WINDOW
            )

    async def _refuse_removed_nodes(self) -> None:
        # The list is read here and not passed in, because two of these tasks may start in either order.
        await self._process.refuse_nodes(self._removed_nodes)

    async def _execute_instructions(self, instructions: ImageInstructions) -> None:
        for image in instructions.bring:
            await self._fetch_requested_image(image)
        for digest in instructions.forget:
            await self._call_transfer_process(transfer.ReleaseImage(digest))
        if instructions.clean:
            await self._delete_unused_images(unused_s=0.0)
        if self._pulled is not None and (instructions.clean_pulled or instructions.forget_pulled):
            await self._pulled.delete_unused(0.0, only=instructions.forget_pulled)
        if instructions.keep:
            await self._delete_old_versions(instructions)
        if instructions.ticket:
            await self._prune_all(instructions)
        if self._pulled is not None and instructions.clean_all:
            await self._pulled.refresh()
        if self._is_wanted.is_set():
            await self._refresh_served_images()

    async def _fetch_requested_image(self, image: str) -> None:
        try:
            if await self.bring(image) is not None:
                return
            text = "no node has the image anymore"
        except ExecutorError as error:
            text = str(error)
        log.warning("cannot fetch the requested image %s: %s", image, text)
        with suppress(SwarmError):
            report = ReportImageError(image.partition("@")[2], text)
            await self._send_leader_request(report)

    async def _run_cleanup_loop(self) -> None:
        due_at = trio.current_time()
        while True:
            await trio.sleep(CLEANUP_CHECK_INTERVAL_S)
            if is_due := trio.current_time() >= due_at:
                due_at = trio.current_time() + CLEANUP_INTERVAL_S
            # Pulled images go first, because their registry still has them.
            if self._pulled is not None and self._pulled.is_disk_full:
                await self._pulled.delete_unused(0.0, until_free=True)
            elif self._pulled is not None and is_due:
                await self._pulled.delete_unused(UNUSED_IMAGE_RETENTION_S)
            if self._unused and (self._is_full or is_due):
                await self._delete_unused_images(0.0 if self._is_full else UNUSED_IMAGE_RETENTION_S)
                await self._refresh_served_images()

    async def _delete_unused_images(self, unused_s: float) -> None:
        """Delete the images that have not been needed for `unused_s` seconds, if the leader permits it. Images that
        users have tagged themselves are kept.

        On a full disk, the least recently needed images are deleted first, until there is enough free space.
        """
        before, until = self._node.clock.now() - unused_s, trio.current_time() + IMAGE_DELETION_GRANT_TTL_S
        unused = sorted((used_at, digest) for digest, used_at in self._unused.items() if used_at <= before)
        survey = SurveyImages(tuple(self._unused), tuple(digest for _, digest in unused))
        try:
            answer = await self._send_leader_request(survey)
        except SwarmError as error:
            log.info("skipping the image cleanup, because no leader is responding: %s", error.text)
            return
        await self._call_transfer_process(transfer.MarkImagesUsed(answer.needed))
        was_full = self._is_full
        for digest in answer.may_go:
            # Stop when the leader's permission expires, or when enough space has been freed.
            if trio.current_time() > until or (was_full and not self._is_full):
                return
            log.info("deleting image %s: no service needs it", digest)
            await self._call_transfer_process(transfer.ReleaseImage(digest))
            await self._refresh_served_images()

    async def _delete_old_versions(self, instructions: ImageInstructions) -> None:
        """Run this node's part of `swarm image prune --keep`."""
        try:
            if self._inventory is not None:
                await self._inventory.remove_finished_tasks(instructions.obsolete_tasks)
            for digest in sorted(self._held, key=lambda digest: self._unused[digest]):
                # Ask again, because a rollback may have begun since the prune did. A rollback that begins after the
                # answer waits for the lock in `bring`, finds the image gone, and fails before it stops a task.
                async with self._deletion_lock:
                    if not await self._send_leader_request(FindNeededImages((digest,), instructions.keep)):
                        log.info("deleting image %s: `image prune --keep` no longer keeps it for a rollback", digest)
                        await self._call_transfer_process(transfer.ReleaseImage(digest))
                        await self._refresh_served_images()
        except (SwarmError, ExecutorError) as error:
            log.warning("stopping the deletion of old images: %s", error)
        if self._pulled is not None:
            await self._pulled.delete_unused(0.0, keep=instructions.keep)

    async def _prune_all(self, instructions: ImageInstructions) -> None:
        """Run this node's part of `swarm image prune --all`. Report all unused images to the leader, regardless of
        their origin, and delete them if the leader's instructions say so.
        """
        digests_by_id = {id: digest for digest, (_, id) in self._held.items()}
        unused = await self.ask_transfer(transfer.ListUnusedImages())
        if isinstance(unused, Failure):
            return  # the engine is not responding; the leader will list this node as not having reported
        try:
            references = tuple(
                [reference for image in unused.images for reference in _list_references(image, digests_by_id)]
            )
            needed = {*await self._send_leader_request(FindNeededImages(references))}
            free = [image for image in unused.images if needed.isdisjoint(_list_references(image, digests_by_id))]
            await self._send_leader_request(
                ReportUnusedImages(
                    instructions.ticket, tuple([_make_prunable_image(image, digests_by_id) for image in free])
                )
            )
            if not instructions.clean_all:
                return
            await self._delete_unused_images(unused_s=0.0)
            for image in free:
                # Check again, because a service may have started to need the image.
                if not await self._send_leader_request(FindNeededImages(_list_references(image, digests_by_id))):
                    log.info("deleting image %s: no container uses it", next(iter(image.names), image.id))
                    await self.ask_transfer(transfer.RemoveUnusedImage(image))
        except SwarmError as error:
            log.info("stopping the image cleanup, because no leader is responding: %s", error.text)

    async def _send_leader_request(self, request: Request[R]) -> R:
        return await self._managers.ask_leader("images", request, timeout_s=LEADER_TIMEOUT_S)

    async def ask_transfer(self, request: TransferRequest[R], on_progress: OnProgress = ignore_progress) -> R | Failure:
        """Send a request to the transfer process, and make sure that the node advertises the process's port and any
        image that the request has added.
        """
        result = await self._call_transfer_process(request, on_progress)
        if not self._port or isinstance(request, transfer.ImportImage):
            await self._refresh_served_images()
        return result

    async def _call_transfer_process(
        self, request: TransferRequest[R], on_progress: OnProgress = ignore_progress
    ) -> R | Failure:
        """Run a request in the transfer process, starting the process if necessary, and return the result."""
        await self._start_transfer_process()
        return await self._process.ask(request, on_progress)

    async def _start_transfer_process(self) -> None:
        self._is_wanted.set()
        with trio.move_on_after(PROCESS_START_TIMEOUT_S):
            await self._started.wait()

    # --- for the executor ------------------------------------------------------------------------------------------
    def described(self, base: NodeDescription) -> NodeDescription:
        if self._port:
            images = tuple([image for _, (image, _) in sorted(self._held.items())])
            base = evolve(base, images=images, images_port=self._port)
        return base if self._pulled is None else self._pulled.describe(base)

    async def bring(self, image: str) -> SharedImage | None:
        name, _, digest = image.partition("@")
        name = add_default_tag(name)
        async with self._deletion_lock:
            hosted, id = self._held.get(digest, (None, ""))
        if hosted is not None and (hosted.name == name or is_imported_name(hosted.name)):
            return SharedImage(id, name)
        reply = await self._find_nodes_with_image(digest, name)
        if reply is not None and reply.wait_reason:
            raise TemporaryError(f"waiting for image {format_image_name(image)}: {reply.wait_reason}")
        if reply is None or not (reply.holders or reply.is_yours):
            if hosted is None and self._is_wanted.is_set():
                # After a restart, neither this node nor the managers know its images until it has read its catalog.
                if not self._port:
                    await self._start_transfer_process()
                    await self._refresh_served_images()
                if digest in self._held:
                    return await self.bring(image)
            return None
        if not self._port:
            await self._start_transfer_process()
            await self._refresh_served_images()
        addresses = tuple([holder.address for holder in reply.holders])
        me = join_address(reply.host, self._port)
        recorded = f"{reply.offered_name}@{digest}" if reply.offered_name else image
        result = await self._call_transfer_process(
            transfer.FetchImage(recorded, addresses, me, reply.may_assign_name, reply.names)
        )
        if isinstance(result, Failure):
            if result.kind is FailureKind.UNREACHABLE and not reply.holders:
                return None  # the image was deleted here, and the managers do not know that yet
            raise _make_fetch_error(image, reply, result)
        await self._refresh_served_images()
        return SharedImage(result.id, name)

    async def is_held(self, image: str) -> bool:
        digest = image.partition("@")[2]
        if not digest or digest in self._held:
            return bool(digest)
        reply = await self._find_nodes_with_image(digest)
        return reply is not None and bool(reply.holders or reply.wait_reason)

    async def login(self, image: str) -> ClusterRegistryCredentials | None:
        try:
            login = await self._send_leader_request(GetRegistryLogin(get_registry_host(image)))
        except SwarmError as error:
            log.info("cannot get the registry credentials for %s from the managers: %s", image, error.text)
            return None
        if not login.username:
            return None
        hours = max(0.0, self._node.clock.now() - login.renewed_at) / 3600
        return ClusterRegistryCredentials(
            login.username, login.password, f"{hours:.0f} hours old" if hours >= 2 else "new"
        )

    async def _find_nodes_with_image(self, digest: str, name: str = "") -> ImageHolders | None:
        """Ask the leader which nodes have an image. Return None if no leader responds, or if the leader runs an older
        release.
        """
        try:
            return await self._send_leader_request(FindImage(digest, name))
        except SwarmError as error:
            log.info("cannot ask the managers which nodes have image %s: %s", digest, error.text)
            return None

    # --- for this host's operators -------------------------------------------------------------------------------------
    async def find_image_origin(self, image: str) -> ImageOrigin:
        """Return where one of the engine's images came from. Raises `SwarmError`."""
        result = await self._call_transfer_process(transfer.GetImageProvenance(image))
        origin = _unwrap_transfer_result(result)
        return ImageOrigin(origin.is_built, origin.registry_digests, origin.shared_digest, origin.tag_age_s)

    async def resolve(self, image: str) -> str:
        """Resolve an image to its digest in its registry, using the cluster's credentials. Raises `SwarmError`."""
        return (await self.inspect_registry_image(image)).digest

    async def inspect_registry_image(self, image: str) -> ImagePlatforms:
        """Return an image's digest and platforms in its registry, using the cluster's credentials. Raises `SwarmError`."""
        login = await self.login(image)
        if login is None:
            raise SwarmError(
                ErrorCode.NOT_FOUND, f"the cluster has no credentials for registry {get_registry_host(image)}"
            )
        result = await self._call_transfer_process(transfer.ResolveDigest(image, login.username, login.password))
        found = _unwrap_transfer_result(result)
        return ImagePlatforms(found.digest, found.platforms)

    async def offer(self, image: str, on_progress: Callable[[str], object], image_id: str = "") -> OfferProgress:
        """Make one of the engine's images available to other nodes, and return once the managers have recorded it.
        `image_id` selects an image that may no longer have the name. Raises `SwarmError`.
        """
        result = await self._call_transfer_process(transfer.ShareImage(image, image_id), on_progress)
        offered = _unwrap_transfer_result(result)
        await self._refresh_served_images()
        asked_until = trio.current_time() + IMAGE_OFFER_TIMEOUT_S
        while trio.current_time() < asked_until:
            reply = await self._send_leader_request(FindImage(offered.digest))
            if reply.is_yours:
                return OfferProgress("", offered.digest, offered.size_bytes)
            await trio.sleep(OFFER_POLL_INTERVAL_S)
        raise SwarmError(ErrorCode.UNAVAILABLE, f"the managers have not recorded image {image} yet; try again")

    # --- for uploads over a login ----------------------------------------------------------------------------------
    async def hold_upload(self, opening: OpenUploadOnNode, on_ticket: Callable[[UploadTicket], object]) -> None:
        """Start an upload, pass its ticket to `on_ticket`, and keep it open until this call is canceled. Raises
        `SwarmError`.
        """
        upload_id, image, assignment = opening.upload_id, opening.image, opening.assignment
        begin = transfer.BeginUpload(
            upload_id,
            image.name,
            image.image_id,
            image.layers,
            image.platform,
            assignment.reusable,
            assignment.deployer,
        )
        try:
            missing = await self._run_upload_step(begin)
            on_ticket(UploadTicket(upload_id, missing.layers, missing.digest))
            if not image.plan_only:  # a dry run is not audited, so it must not accept data
                self._open_uploads[upload_id] = image.name
            await trio.sleep_forever()
        finally:
            self._open_uploads.pop(upload_id, None)
            await run_shielded(partial(self._process.ask, transfer.AbortUpload(upload_id)))

    async def write_upload(self, chunk: SendLayerChunk) -> None:
        """Append a chunk to a layer of an upload. Raises `SwarmError`."""
        self._get_upload_name(chunk.upload_id)
        await self._run_upload_step(transfer.WriteUpload(chunk.upload_id, chunk.layer, chunk.data, chunk.is_last))

    async def complete_upload(self, completion: CompleteUpload) -> ImportedImage:
        """Import an uploaded image, and report it to the managers. Raises `SwarmError`."""
        name = self._get_upload_name(completion.upload_id)
        del self._open_uploads[completion.upload_id]
        image = await self._run_upload_step(transfer.FinishUpload(completion.upload_id, completion.config))
        await self._refresh_served_images()
        return ImportedImage(image.digest, max(shared.shared_at for shared in image.names if shared.name == name))

    def _get_upload_name(self, upload_id: str) -> str:
        if upload_id not in self._open_uploads:
            raise SwarmError(ErrorCode.INVALID, "this upload does not accept data: it is a dry run, or it has ended")
        return self._open_uploads[upload_id]

    async def _run_upload_step(self, request: TransferRequest[R]) -> R:
        result = await self._call_transfer_process(request)
        if not isinstance(result, Failure):
            return result
        text = f"node {self._node.file.hostname} cannot receive the image: {result.text}"
        if result.kind is FailureKind.NO_SPACE or is_no_space_error(result.text):
            hint = f"free some disk space on the node; {NO_SPACE_HINT}"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
        details = {ENGINE_REFUSED_DETAIL: "1"} if result.kind is FailureKind.ENGINE_REFUSED else None
        raise SwarmError(ERROR_CODES_BY_KIND.get(result.kind, ErrorCode.UNAVAILABLE), text, details)


def _unwrap_transfer_result(result: R | Failure) -> R:
    if isinstance(result, Failure):
        raise SwarmError(ERROR_CODES_BY_KIND.get(result.kind, ErrorCode.UNAVAILABLE), result.text)
    return result


def _make_fetch_error(image: str, holders: ImageHolders, result: Failure) -> ExecutorError:
    """Return the error for a task whose image could not be fetched."""
    name = format_image_name(image)
    if result.kind is FailureKind.UNREACHABLE:
        ready, silent = (
            [holder.name for holder in holders.holders if holder.is_ready is is_ready] for is_ready in (True, False)
        )
        _, port = split_address(holders.holders[0].address)
        return TemporaryError(explain_unreachable_holders(image, ready, silent, port))
    if result.kind is FailureKind.NO_SPACE:
        return TemporaryError(f"not enough disk space for image {name}: {result.text}; {NO_SPACE_HINT}")
    if result.kind is FailureKind.ENGINE_REFUSED and is_no_space_error(result.text):
        return ExecutorError(f"not enough disk space for image {name}: {result.text}; {NO_SPACE_HINT}")
    if result.kind is FailureKind.ENGINE_REFUSED:
        return ExecutorError(f"the engine rejected image {name}, which was fetched from another node: {result.text}")
    return TemporaryError(f"waiting for image {name}: {result.text}")


def _list_references(image: UnusedImage, digests_by_id: Mapping[str, str]) -> tuple[str, ...]:
    """Return all references by which a service might name an unused image. `digests_by_id` maps the engine IDs of
    distributed images to their digests.
    """
    digests = [digests_by_id[image.id]] if image.id in digests_by_id else []
    return (image.id, *map(normalize_image_reference, image.names), *digests)


def _make_prunable_image(image: UnusedImage, digests_by_id: Mapping[str, str]) -> PrunableImage:
    name, id = next(iter(image.names), "<none>").partition("@")[0], image.id
    return PrunableImage("", name, digests_by_id.get(id, id), image.size_bytes)
