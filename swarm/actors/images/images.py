"""The leader's `images` actor: tracks which nodes have which images, and maintains enough replicas of each.

Nodes list their images in their descriptions, and the services' revisions determine which are needed. The decisions are
in `plan/images/needs.py`.
"""

from __future__ import annotations

import logging
import subprocess
from contextlib import suppress

import trio
from attrs import define, evolve, field

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.dispatcher.permissions import truncate_status_text
from swarm.actors.store.messages import Committed, WatchStore
from swarm.model.changes import Kind, Transaction
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.specs import HostedImage, PulledImage
from swarm.model.states import FileKind, NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.plan.backups.images import describe_pending_image
from swarm.plan.images.access import find_substitute_image_name, list_shared_names, may_assign_image_name
from swarm.plan.images.holders import find_image_holders
from swarm.plan.images.leftovers import find_newer_image
from swarm.plan.images.needs import (
    IMAGE_DELETION_SETTLE_S,
    ImageDeletionGrants,
    PlannedImageReplica,
    extract_digest,
    filter_needed_references,
    find_image_consumers,
    plan_image_replicas,
)
from swarm.plan.images.old_versions import find_kept_references, list_obsolete_tasks
from swarm.plan.images.platforms import can_run_image
from swarm.plan.images.pulled import find_prunable_pulled_images, list_pulled_images
from swarm.plan.images.registry_credentials import (
    REGISTRY_HOST_LABEL,
    REGISTRY_USER_LABEL,
    RENEW_RETRY_DELAY_S,
    RegistryLogin,
    decode_registry_login,
    encode_registry_login,
    find_logins_to_renew,
    find_registry_secret,
    make_registry_secret_name,
    may_read_registry_login,
)
from swarm.plan.images.uploads import (
    choose_upload_target,
    find_image_by_name,
    find_uploading_deployer,
    list_prefetching_nodes,
    plan_upload_evictions,
    require_upload_support,
)
from swarm.plan.images.views import ClusterImage, list_cluster_images, match_images
from swarm.plan.networks.directory import get_node_address
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.secrets import create_file, update_file
from swarm.ports import threads
from swarm.ports.probes import kill_process_group
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.addresses import join_address
from swarm.wire.messages import images as api
from swarm.wire.messages.image_uploads import AssignUpload, PublishUpload, UploadAssignment
from swarm.wire.messages.secrets import CreateFile, UpdateFile

log = logging.getLogger(__name__)

REPLICA_CHECK_INTERVAL_S = 20.0
"""Seconds between checks for missing image replicas, and between heartbeats on the nodes' request streams."""
REPLICA_TRANSFER_TIMEOUT_S = 600.0
"""Seconds after which an image replica that has not arrived is requested again, possibly on another node."""
RECORDED_ERRORS_MAX = 1_000
STORE_WATCH_WINDOW = 64
UNUSED_IMAGE_REPORT_TIMEOUT_S = 15.0
"""Seconds that a node has to report its unused images. The timeout allows for the node's transfer process to start first."""
UPLOAD_REPORT_TIMEOUT_S = 30.0
"""Seconds that a node has to report an image that it has imported."""
UPLOAD_REPORT_POLL_INTERVAL_S = 0.01
"""Seconds between checks for that report. Each check looks at one node in the local view, and a deploy waits for it."""

LOGIN_COMMAND_TIMEOUT_S = 60.0
PASSWORD_BYTES_MAX = 64 * 1024


class ImagesActor(OperatorApiActor):
    """The leader's actor for images and registry credentials. It serves the messages in `swarm/wire/messages/images.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._followers: dict[NodeId, Sink[api.ImageInstructions]] = {}
        self._deletions = ImageDeletionGrants(trio.current_time())
        self._in_transfer: dict[PlannedImageReplica, float] = {}
        """The image replicas that are being transferred, each with its deadline."""
        self._given_up: dict[str, float] = {}
        """The digests of the images that `prune --keep` is deleting, each with the time until which it is not copied."""
        self._pushes: dict[tuple[str, NodeId], api.ImageInstructions] = {}
        """The unfinished transfers of `swarm image push`, by digest and target node."""
        self._errors: dict[tuple[str, NodeId], str] = {}
        self._tickets = 0
        self._reports: dict[int, UnusedImageReports] = {}
        """The reports of unused images that are being collected from the nodes, keyed by the ticket number of each
        `prune --all` request in progress.
        """
        self._removed: tuple[str, ...] = ()
        """The IDs of the removed nodes, sorted."""
        self._uninformed: dict[NodeId, None] = {}
        """The nodes that subscribe to this actor's image requests and have not yet been sent the current list of
        removed nodes.
        """

    async def on_start(self) -> None:
        """Start maintaining image replicas, renewing registry credentials and watching for removed nodes."""
        self.job(self._maintain_replicas)
        self.job(self._run_credential_renewal_loop)
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.CLUSTER})), window=STORE_WATCH_WINDOW)

    # --- removed nodes ---------------------------------------------------------------------------------------------
    @handles(Committed)
    def track_removed_nodes(self, committed: Committed, _turn: Turn[None]) -> None:
        """Send the list of removed nodes to all subscribed nodes whenever the list changes."""
        cluster = committed.view.cluster
        removed = () if cluster is None else tuple(sorted(cluster.removed_nodes))
        if removed != self._removed:
            self._removed, self._uninformed = removed, dict.fromkeys(self._followers)
            self._send_removed_nodes()

    def _send_removed_nodes(self) -> None:
        """Send the list of removed nodes to the subscribed nodes that do not have it yet. A subscriber whose stream is
        full gets the list on the next call.
        """
        order = api.ImageInstructions(removed_nodes=self._removed)
        for node in [*self._uninformed]:
            if not self._removed or node not in self._followers or self._send_image_instructions(node, order):
                del self._uninformed[node]

    # --- nodes -----------------------------------------------------------------------------------------------------
    @handles(api.FindImage)
    def find_image(self, request: api.FindImage, turn: Turn[api.ImageHolders]) -> None:
        """Reply with the nodes that have the image, excluding the calling node."""
        caller_id = self._get_author(turn)

        def build_reply(view: StoreView) -> api.ImageHolders:
            node = view.node(caller_id)
            if node is None:
                return api.ImageHolders((), "")
            is_theirs = any(image.digest == request.digest for image in node.description.images)
            holders = [
                api.ImageHolder(
                    format_node_name(view, holder.id), join_address(host, holder.description.images_port), is_ready
                )
                for holder, is_ready in find_image_holders(view, request.digest)
                if holder.id != caller_id and (host := get_node_address(holder))
            ]
            reply = api.ImageHolders(tuple(holders), get_node_address(node), is_theirs)
            if not (holders or is_theirs):
                return evolve(reply, wait_reason=describe_pending_image(view, request.digest))
            if not request.name:
                return reply
            image = f"{request.name}@{request.digest}"
            return evolve(
                reply,
                offered_name=find_substitute_image_name(view, image),
                may_assign_name=may_assign_image_name(view, image),
                names=tuple(list_shared_names(view, request.digest)),
            )

        self._serve_read(turn, False, build_reply)

    @handles(api.SurveyImages)
    def survey_images(self, request: api.SurveyImages, turn: Turn[api.ImageSurvey]) -> None:
        """Tell the calling node which of its images are needed, and which it may delete."""
        caller_id = self._get_author(turn)

        def build_reply(view: StoreView) -> api.ImageSurvey:
            self._forget_finished_pushes(view)  # After a deletion, a finished push would look unfinished.
            needs = find_image_consumers(view)
            allowed = self._deletions.allow(view, caller_id, request.unused, trio.current_time())
            return api.ImageSurvey(tuple([digest for digest in request.images if digest in needs]), tuple(allowed))

        self._serve_read(turn, False, build_reply)

    @handles(api.FollowImageInstructions)
    def follow(self, request: api.FollowImageInstructions, turn: StreamTurn[api.ImageInstructions]) -> None:
        """Stream the calling node's image requests to it from now on."""
        node = NodeId(turn.caller.node_id) or self._node_id
        self._followers[node] = turn.sink
        turn.sink.on_close(lambda: self._remove_follower(node, turn.sink))
        self._uninformed[node] = None
        self._send_removed_nodes()
        # A restarted node has forgotten its transfers.
        for (_, target), instructions in self._pushes.items():
            if target == node:
                self._send_image_instructions(node, instructions)

    def _remove_follower(self, node: NodeId, sink: Sink[api.ImageInstructions]) -> None:
        if self._followers.get(node) is sink:
            del self._followers[node]

    @handles(api.ReportImageError)
    def record_image_error(self, request: api.ReportImageError, turn: Turn[None]) -> None:
        """Record why a node could not fetch an image, for display to operators."""
        self._errors[request.digest, self._get_author(turn)] = truncate_status_text(request.text)
        self._pushes.pop((request.digest, self._get_author(turn)), None)
        if len(self._errors) > RECORDED_ERRORS_MAX:
            del self._errors[next(iter(self._errors))]

    # --- uploads ---------------------------------------------------------------------------------------------------
    @handles(AssignUpload)
    def assign_upload(self, request: AssignUpload, turn: Turn[UploadAssignment]) -> None:
        """Check an upload, choose the node that receives it, and delete the uploader's outdated uploads."""
        manager_id = NodeId(turn.caller.node_id) or self._node_id

        def build_reply(view: StoreView) -> UploadAssignment:
            deployer = find_uploading_deployer(view, request.user, request.name)
            require_upload_support(view)
            target = choose_upload_target(view, deployer, request.name, request.platform, manager_id)
            evicted = set(plan_upload_evictions(view, deployer, request.name, self._clock.now()))
            for node in view.nodes() if evicted and not request.plan_only else ():
                if digests := tuple([image.digest for image in node.description.images if image.digest in evicted]):
                    self._send_image_instructions(node.id, api.ImageInstructions(forget=digests))
            reusable = tuple([digest for digest in target.reusable if digest not in evicted])
            return UploadAssignment(target.node_id, reusable, "" if deployer is None else deployer.name)

        self._serve_read(turn, False, build_reply)

    @handles(PublishUpload)
    def publish_upload(self, request: PublishUpload, turn: Turn[None]) -> None:
        """Reply once the receiving node has reported an upload, and have the nodes that will need the image fetch it."""
        self.answer_in_job(turn, self._publish_upload, request)

    async def _publish_upload(self, request: PublishUpload) -> None:
        def find_reported_image() -> HostedImage | None:
            node = self._local_view().node(request.node_id)
            for image in () if node is None else node.description.images:
                times = [shared.shared_at for shared in image.names if shared.name == request.name]
                if image.digest == request.digest and max(times, default=-1.0) >= request.shared_at:
                    return image
            return None

        deadline = trio.current_time() + UPLOAD_REPORT_TIMEOUT_S
        while (image := find_reported_image()) is None:
            if trio.current_time() > deadline:
                raise SwarmError(ErrorCode.TIMEOUT, f"the managers have not recorded image {request.name}; try again")
            await trio.sleep(UPLOAD_REPORT_POLL_INTERVAL_S)
        instructions = api.ImageInstructions(bring=(f"{request.name}@{request.digest}",))
        for node_id in list_prefetching_nodes(self._local_view(), request.name, image.platform):
            if node_id != request.node_id:
                self._send_image_instructions(node_id, instructions)

    @handles(api.LookUpImage)
    def look_up_image(self, request: api.LookUpImage, turn: Turn[str]) -> None:
        """Resolve an image name to the digest of an image that the cluster has."""
        author = self._get_author(turn)
        self._serve_read(
            turn, False, lambda view: find_image_by_name(view, request.image, request.service, request.stack, author)
        )

    @handles(api.FindNewerImage)
    def find_newer_image(self, request: api.FindNewerImage, turn: Turn[api.NewerImage | None]) -> None:
        """Reply with a service whose running image is newer than the image that a deploy has found, or with None."""

        def build_reply(view: StoreView) -> api.NewerImage | None:
            found = find_newer_image(view, request.services, request.digest, request.tag_age_s, self._clock.now())
            return None if found is None else api.NewerImage(*found)

        self._serve_read(turn, False, build_reply)

    # --- logins ----------------------------------------------------------------------------------------------------
    @handles(api.GetRegistryLogin)
    def get_registry_login(self, request: api.GetRegistryLogin, turn: Turn[api.RegistryLoginReply]) -> None:
        """Reply with the registry credentials that a node needs for a pull."""
        caller_id = self._get_author(turn)

        def build_reply(view: StoreView) -> api.RegistryLoginReply:
            file = find_registry_secret(view, request.host)
            login = decode_registry_login(file)
            if file is None or login is None:
                return api.RegistryLoginReply()
            if not may_read_registry_login(view, caller_id, request.host):
                raise SwarmError(ErrorCode.DENIED, f"no task on this node pulls images from {request.host}")
            return api.RegistryLoginReply(login.username, login.password, file.created_at)

        self._serve_read(turn, False, build_reply)

    @handles(api.RenewRegistryLogin)
    def renew_login(self, request: api.RenewRegistryLogin, turn: Turn[None]) -> None:
        """Run the renewal command of a registry's credentials now."""

        async def renew() -> None:
            login = decode_registry_login(find_registry_secret(await self._read_latest_view(), request.host))
            if login is None or not login.command:
                text = f"no credential renewal command is configured for registry {request.host}"
                raise SwarmError(ErrorCode.NOT_FOUND, text)
            await self._renew_registry_credentials(request.host, login)

        self.answer_in_job(turn, renew)

    @handles(api.CreateRegistryLogin)
    def create_login(self, request: api.CreateRegistryLogin, turn: Turn[None]) -> None:
        """Store a login with a renewal command. The command runs first, so a failure leaves the previous login intact."""
        if not request.username or not request.command:
            raise SwarmError(ErrorCode.INVALID, "a registry login needs a username and a command")
        author, name = self._get_author(turn), make_registry_secret_name(request.host)
        labels = {REGISTRY_HOST_LABEL: request.host, REGISTRY_USER_LABEL: request.username}

        async def create() -> None:
            login = await run_renewal_command(request.host, RegistryLogin(request.username, "", request.command))
            data = encode_registry_login(login)

            async def decide(view: StoreView) -> tuple[Transaction, None]:
                now = self._clock.now()
                if find_registry_secret(view, request.host) is None:
                    return create_file(view, CreateFile(FileKind.SECRET, name, data, labels), now), None
                return update_file(view, UpdateFile(FileKind.SECRET, name, data, labels), author, now), None

            await self._commit_with_retry(decide, author)

        self.answer_in_job(turn, create)

    async def _renew_registry_credentials(self, host: str, login: RegistryLogin) -> None:
        data = encode_registry_login(await run_renewal_command(host, login))
        update = UpdateFile(FileKind.SECRET, make_registry_secret_name(host), data)

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            return update_file(view, update, self._node_id, self._clock.now()), None

        await self._commit_with_retry(decide, self._node_id)

    async def _run_credential_renewal_loop(self) -> None:
        while True:
            await trio.sleep(RENEW_RETRY_DELAY_S)
            old = []
            with suppress(SwarmError):  # this node is no longer the leader
                old = find_logins_to_renew(await self._read_latest_view(), self._clock.now())
            for host, login in old:
                try:
                    await self._renew_registry_credentials(host, login)
                except SwarmError as error:
                    log.warning("%s", error.text)

    # --- copies ----------------------------------------------------------------------------------------------------
    async def _maintain_replicas(self) -> None:
        while True:
            await trio.sleep(REPLICA_CHECK_INTERVAL_S)
            self._send_removed_nodes()
            # An empty request is the heartbeat.
            for follower in self._followers.values():
                follower.offer(api.ImageInstructions())
            try:
                view = await self._read_latest_view()
            except SwarmError:
                continue
            self._forget_finished_pushes(view)
            now = trio.current_time()
            self._in_transfer = {copy: until for copy, until in self._in_transfer.items() if until > now}
            self._given_up = {digest: until for digest, until in self._given_up.items() if until > now}
            for copy in plan_image_replicas(view, self._in_transfer):
                if extract_digest(copy.image) in self._given_up:
                    continue
                if self._send_image_instructions(copy.node_id, api.ImageInstructions(bring=(copy.image,))):
                    self._in_transfer[copy] = now + REPLICA_TRANSFER_TIMEOUT_S
                    log.info("copying image %s to node %s: the image has too few replicas", copy.image, copy.node_id)

    def _forget_finished_pushes(self, view: StoreView) -> None:
        for digest, node_id in [*self._pushes]:
            node = view.node(node_id)
            if node is None or any(image.digest == digest for image in node.description.images):
                del self._pushes[digest, node_id]

    def _send_image_instructions(self, node: NodeId, instructions: api.ImageInstructions) -> bool:
        sink = self._followers.get(node)
        return sink is not None and sink.offer(instructions)

    # --- operators -------------------------------------------------------------------------------------------------
    @handles(api.ListImages)
    def list_images(self, request: api.ListImages, turn: Turn[tuple[api.ImageView, ...]]) -> None:
        self._serve_read(
            turn,
            False,
            lambda view: tuple([self._build_image_view(view, image) for image in _list_all_images(view)]),
        )

    def _build_image_view(self, view: StoreView, image: ClusterImage) -> api.ImageView:
        digest, have = image.image.digest, {node.id for node in image.nodes}
        errors = [
            f"{format_node_name(view, node)}: {text}"
            for (of, node), text in self._errors.items()
            if of == digest and node not in have and not image.is_pulled
        ]
        names = tuple([format_node_name(view, node.id) for node in image.nodes])
        return api.ImageView(
            image.image.name, digest, image.image.size_bytes, names, image.services, tuple(errors), image.is_pulled
        )

    @handles(api.SpreadImage)
    def spread_image(self, request: api.SpreadImage, turn: Turn[tuple[str, ...]]) -> None:
        """Tell each selected node that lacks the image to fetch it. By default, all ready nodes that can run
        the image are selected.
        """

        def build_reply(view: StoreView) -> tuple[str, ...]:
            image = next((image for image in list_cluster_images(view) if image.image.digest == request.digest), None)
            if image is None:
                raise SwarmError(ErrorCode.NOT_FOUND, f"no node has image {request.digest}")
            have = {node.id for node in image.nodes}
            targets = [find_node(view, name) for name in dict.fromkeys(request.nodes)] or [
                node
                for node in view.nodes()
                if node.status.state is NodeState.READY
                and node.id in self._followers
                and (node.id in have or can_run_image(node.description.platform, image.image.platform))
            ]
            order = api.ImageInstructions(bring=(f"{image.image.name}@{request.digest}",))
            for node in targets:
                self._errors.pop((request.digest, node.id), None)
                if node.id in have:
                    continue
                if not self._send_image_instructions(node.id, order):
                    text = (
                        f"node {format_node_name(view, node.id)} cannot receive images: the node is down or has "
                        "no Docker Engine"
                    )
                    raise SwarmError(ErrorCode.PRECONDITION, text)
                self._pushes[request.digest, node.id] = order
            return tuple([format_node_name(view, node.id) for node in targets])

        self._serve_read(turn, False, build_reply)

    @handles(api.RemoveImages)
    def remove_images(self, request: api.RemoveImages, turn: Turn[tuple[api.ImageView, ...]]) -> None:
        """Tell all nodes to remove the images. Fails if a service revision needs one of them."""

        def build_reply(view: StoreView) -> tuple[api.ImageView, ...]:
            distributed, pulled = list_cluster_images(view), list_pulled_images(view)
            selected: dict[tuple[str, bool], ClusterImage] = {}
            for text in dict.fromkeys(request.images):
                meant = [*match_images(distributed, text)] or [*match_images(pulled, text)]
                if not meant:
                    hint = (
                        "run `swarm image ls` to list the cluster's images; to delete any other image, run "
                        "`docker image rm` on its node"
                    )
                    raise SwarmError(
                        ErrorCode.NOT_FOUND,
                        f"no distributed or pulled image matches {quote_input(text)}",
                        {"hint": hint},
                    )
                selected.update({(image.image.digest, image.is_pulled): image for image in meant})
            needed = [
                f"{image.image.name} by {'; '.join(image.services)}" for image in selected.values() if image.needs
            ]
            if needed:
                text = (
                    f"cannot remove images that service revisions still use: {', '.join(needed)}; remove the "
                    "services first"
                )
                raise SwarmError(ErrorCode.PRECONDITION, text)
            self._pushes = {key: order for key, order in self._pushes.items() if (key[0], False) not in selected}
            for (digest, is_pulled), image in selected.items():
                order = (
                    api.ImageInstructions(forget_pulled=(digest,))
                    if is_pulled
                    else api.ImageInstructions(forget=(digest,))
                )
                for node in image.nodes:
                    self._send_image_instructions(node.id, order)
            return tuple([self._build_image_view(view, image) for image in selected.values()])

        self._serve_read(turn, False, build_reply)

    @handles(api.PruneImages)
    def prune(self, request: api.PruneImages, turn: Turn[tuple[api.PrunableImage, ...]]) -> None:
        """Tell all nodes to delete the distributed and pulled images that they no longer need to keep."""

        def build_reply(view: StoreView) -> tuple[api.PrunableImage, ...]:
            if request.keep:
                return self._prune_old_versions(view, request)
            distributed = self._find_prunable_images(view)
            pulled = [
                api.PrunableImage(format_node_name(view, node.id), image.name, image.digest, image.size_bytes)
                for node, image in find_prunable_pulled_images(view)
            ]
            with_distributed, with_pulled = ({image.node for image in images} for images in (distributed, pulled))
            for node in () if request.plan_only else view.nodes():
                name = format_node_name(view, node.id)
                order = api.ImageInstructions(clean=name in with_distributed, clean_pulled=name in with_pulled)
                if order.clean or order.clean_pulled:
                    self._send_image_instructions(node.id, order)
            return (*distributed, *pulled)

        self._serve_read(turn, False, build_reply)

    def _prune_old_versions(self, view: StoreView, request: api.PruneImages) -> tuple[api.PrunableImage, ...]:
        """Return the images of all but `request.keep` earlier versions. Unless it is a dry run, tell the nodes to
        delete them.
        """
        if request.keep < 0:
            raise SwarmError(ErrorCode.INVALID, "the number of earlier versions to keep must be at least 1")
        kept, prunable = find_kept_references(view, request.keep), list[api.PrunableImage]()
        pulled = [*find_prunable_pulled_images(view, kept)]
        for node in view.nodes():
            images: list[HostedImage | PulledImage] = [it for it in node.description.images if it.digest not in kept]
            images += [image for holder, image in pulled if holder.id == node.id]
            if not images or node.description.version < Feature.ROLLBACK_PRUNING or node.id not in self._followers:
                continue
            name = format_node_name(view, node.id)
            prunable += [api.PrunableImage(name, image.name, image.digest, image.size_bytes) for image in images]
            if not request.plan_only:
                tasks = tuple(list_obsolete_tasks(view, node.id, kept))
                self._send_image_instructions(node.id, api.ImageInstructions(keep=request.keep, obsolete_tasks=tasks))
                self._given_up.update({it.digest: trio.current_time() + IMAGE_DELETION_SETTLE_S for it in images})
        return tuple(prunable)

    def _find_prunable_images(self, view: StoreView) -> tuple[api.PrunableImage, ...]:
        """Return the distributed images that their nodes may delete now."""
        prunable, now = [], trio.current_time()
        for node in view.nodes():
            images = {image.digest: image for image in node.description.images}
            free = [images[digest] for digest in self._deletions.find_deletable_images(view, node.id, images, now)]
            name = format_node_name(view, node.id)
            prunable += [api.PrunableImage(name, image.name, image.digest, image.size_bytes) for image in free]
        return tuple(prunable)

    @handles(api.PruneAllImages)
    def prune_all(self, request: api.PruneAllImages, turn: Turn[api.UnusedImages]) -> None:
        """Tell all nodes to delete every image that no container uses and no revision needs."""
        self.answer_in_job(turn, self._prune_all, request.plan_only)

    async def _prune_all(self, plan_only: bool) -> api.UnusedImages:
        """Collect each node's unused images, and have the nodes delete them unless `plan_only` is set.

        The store view may be stale once the reports have arrived, so from then on it is used only to look up node
        names.
        """
        view = await self._read_latest_view()
        needs = find_image_consumers(view)
        # The leader lists the images of old revisions; the nodes report all others.
        prunable = [image for image in self._find_prunable_images(view) if image.digest in needs]
        self._tickets += 1
        report = self._reports[self._tickets] = UnusedImageReports()
        order = api.ImageInstructions(ticket=self._tickets, clean_all=not plan_only)
        nodes = [node.id for node in view.nodes() if "docker" in node.description.executors]
        report.awaited = {node for node in nodes if self._send_image_instructions(node, order)}
        with trio.move_on_after(UNUSED_IMAGE_REPORT_TIMEOUT_S):
            if report.awaited:
                await report.complete.wait()
        del self._reports[order.ticket]
        for node, images in report.images.items():
            prunable += [evolve(image, node=format_node_name(view, node)) for image in images]
        silent = [format_node_name(view, node) for node in nodes if node not in report.images]
        return api.UnusedImages(tuple(prunable), tuple(silent))

    @handles(api.ReportUnusedImages)
    def handle_unused_images_report(self, request: api.ReportUnusedImages, turn: Turn[None]) -> None:
        """Record a node's report of its unused images for a `prune --all` in progress."""
        node, report = self._get_author(turn), self._reports.get(request.ticket)
        if report is not None and node in report.awaited:
            report.images[node] = request.images
            report.awaited.remove(node)
            if not report.awaited:
                report.complete.set()

    @handles(api.FindNeededImages)
    def find_needed_images(self, request: api.FindNeededImages, turn: Turn[tuple[str, ...]]) -> None:
        """Reply with the subset of the requested image references that some service revision needs."""

        def build_reply(view: StoreView) -> tuple[str, ...]:
            if request.keep > 0:
                return tuple(sorted(find_kept_references(view, request.keep).intersection(request.references)))
            return tuple(sorted(filter_needed_references(view, request.references)))

        self._serve_read(turn, False, build_reply)


def _list_all_images(view: StoreView) -> list[ClusterImage]:
    """Return the pulled and the distributed images, sorted by name and digest."""
    images = [*list_pulled_images(view), *list_cluster_images(view)]
    return sorted(images, key=lambda entry: (entry.image.name, entry.image.digest))


@define
class UnusedImageReports:
    """The nodes' reports of their unused images for one `prune --all`."""

    awaited: set[NodeId] = field(factory=set)
    images: dict[NodeId, tuple[api.PrunableImage, ...]] = field(factory=dict)
    complete: trio.Event = field(factory=trio.Event)


async def run_renewal_command(host: str, login: RegistryLogin) -> RegistryLogin:
    """Run the command that renews registry credentials, and return the credentials with the password that the command
    prints. If the command fails, raise PRECONDITION with its error output.
    """
    reason = f"timed out after {LOGIN_COMMAND_TIMEOUT_S:g} s"
    with trio.move_on_after(LOGIN_COMMAND_TIMEOUT_S):
        try:
            process = await threads.run_process(
                ["/bin/sh", "-c", login.command],
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                deliver_cancel=kill_process_group,
                start_new_session=True,
            )
        except (OSError, subprocess.SubprocessError) as error:
            reason = str(error)
        else:
            password = process.stdout[:PASSWORD_BYTES_MAX].decode("utf-8", "replace").strip()
            if process.returncode == 0 and password:
                return RegistryLogin(login.username, password, login.command)
            reason = (
                process.stderr.decode("utf-8", "replace").strip()
                or f"exited with code {process.returncode} without printing a password"
            )
    raise SwarmError(ErrorCode.PRECONDITION, f"the credential renewal command for registry {host} failed: {reason}")
