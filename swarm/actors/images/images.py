"""The actor `images`, on the leader: knows who has which image, and sees that enough copies stay.

What nodes have is in their descriptions, and what is needed in the services' revisions. `plan/images/needs.py` decides.
"""

from __future__ import annotations

import logging
import subprocess
from contextlib import suppress

import trio
from attrs import define, evolve, field

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorsActor
from swarm.actors.dispatcher.permissions import bounded_text
from swarm.actors.store.messages import Committed, WatchStore
from swarm.model.changes import Group, Kind
from swarm.model.ids import NodeId
from swarm.model.states import FileKind, NodeState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.plan.images.access import may_assign_name, substitute_name
from swarm.plan.images.holders import holders_of
from swarm.plan.images.needs import Copy, Deletions, copies_to_make, needed_among, needs_of
from swarm.plan.images.registry_credentials import (
    FAILED_S,
    RegistryLogin,
    decoded,
    encoded,
    login_file,
    may_read,
    secret_name,
    to_renew,
)
from swarm.plan.images.views import ClusterImage, images_of, named
from swarm.plan.networks.directory import address_of
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.secrets import update_file
from swarm.ports import threads
from swarm.ports.probes import kill_group
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.addresses import join_address
from swarm.wire.messages import images as api
from swarm.wire.messages.secrets import UpdateFile

log = logging.getLogger(__name__)

CHECK_S = 20.0
"""Between two checks for missing copies, and between two signs of life on the streams of orders."""
MAKING_S = 600.0
"""A copy that has not arrived after this time is ordered again, perhaps on another node."""
TROUBLES_MAX = 1_000
WATCH_WINDOW = 64
REPORT_S = 15.0
"""For a node to say what nobody uses there. Its process may have to start for that."""


LOGIN_COMMAND_S = 60.0
PASSWORD_BYTES_MAX = 64 * 1024


class Images(OperatorsActor):
    """Serves `swarm/wire/messages/images.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._followers: dict[NodeId, Sink[api.ImageOrder]] = {}
        self._deletions = Deletions(trio.current_time())
        self._making: dict[Copy, float] = {}
        """Copies on their way -> until when they are waited for."""
        self._trouble: dict[tuple[str, NodeId], str] = {}
        self._tickets = 0
        self._reports: dict[int, Reports] = {}
        """By ticket: clean-ups of everything, whose images nodes still have to name."""
        self._removed: tuple[str, ...] = ()
        """The IDs of the removed nodes, sorted."""
        self._uninformed: dict[NodeId, None] = {}
        """The followers that have not been sent the current `_removed`."""

    async def started(self) -> None:
        """Look for missing copies from now on."""
        self.job(self._keep_copies)
        self.job(self._renew_logins)
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.CLUSTER})), window=WATCH_WINDOW)

    # --- removed nodes ---------------------------------------------------------------------------------------------
    @on(Committed)
    def track_removed_nodes(self, committed: Committed, _turn: Turn[None]) -> None:
        """Send the list of removed nodes to all followers when it changes."""
        cluster = committed.view.cluster
        removed = () if cluster is None else tuple(sorted(cluster.removed_nodes))
        if removed != self._removed:
            self._removed, self._uninformed = removed, dict.fromkeys(self._followers)
            self._send_removed_nodes()

    def _send_removed_nodes(self) -> None:
        """Send the list to the followers that lack it. Those whose stream is full get it with the next call."""
        order = api.ImageOrder(removed_nodes=self._removed)
        for node in [*self._uninformed]:
            if not self._removed or node not in self._followers or self._order(node, order):
                del self._uninformed[node]

    # --- nodes -----------------------------------------------------------------------------------------------------
    @on(api.FindImage)
    def find(self, request: api.FindImage, turn: Turn[api.ImageHolders]) -> None:
        """Name the nodes that have the image, but not the one that asks."""
        asker = self._author(turn)

        def answer(view: StoreView) -> api.ImageHolders:
            node = view.node(asker)
            if node is None:
                return api.ImageHolders((), "")
            is_theirs = any(image.digest == request.digest for image in node.description.images)
            holders = [
                api.ImageHolder(node_name(view, one.id), join_address(host, one.description.images_port), is_ready)
                for one, is_ready in holders_of(view, request.digest)
                if one.id != asker and (host := address_of(one))
            ]
            found = api.ImageHolders(tuple(holders), address_of(node), is_theirs)
            if not request.name or not (holders or is_theirs):
                return found
            image = f"{request.name}@{request.digest}"
            return evolve(
                found, offered_name=substitute_name(view, image), may_assign_name=may_assign_name(view, image)
            )

        self._read(turn, False, answer)

    @on(api.SurveyImages)
    def survey(self, request: api.SurveyImages, turn: Turn[api.ImageSurvey]) -> None:
        """Say what is needed, and allow deletions."""
        asker = self._author(turn)

        def answer(view: StoreView) -> api.ImageSurvey:
            needs = needs_of(view)
            allowed = self._deletions.allow(view, asker, request.unused, trio.current_time())
            return api.ImageSurvey(tuple([digest for digest in request.images if digest in needs]), tuple(allowed))

        self._read(turn, False, answer)

    @on(api.FollowImageOrders)
    def follow(self, request: api.FollowImageOrders, turn: StreamTurn[api.ImageOrder]) -> None:
        """Send the node its orders from now on."""
        node = NodeId(turn.caller.node_id) or self._me
        self._followers[node] = turn.sink
        turn.sink.on_close(lambda: self._left(node, turn.sink))
        self._uninformed[node] = None
        self._send_removed_nodes()

    def _left(self, node: NodeId, sink: Sink[api.ImageOrder]) -> None:
        if self._followers.get(node) is sink:
            del self._followers[node]

    @on(api.ReportImageTrouble)
    def trouble(self, request: api.ReportImageTrouble, turn: Turn[None]) -> None:
        """Keep the reason for operators."""
        self._trouble[request.digest, self._author(turn)] = bounded_text(request.text)
        if len(self._trouble) > TROUBLES_MAX:
            del self._trouble[next(iter(self._trouble))]

    # --- logins ----------------------------------------------------------------------------------------------------
    @on(api.GetRegistryLogin)
    def login(self, request: api.GetRegistryLogin, turn: Turn[api.LoginAnswer]) -> None:
        """Give a node the login that it needs for a pull."""
        asker = self._author(turn)

        def answer(view: StoreView) -> api.LoginAnswer:
            file = login_file(view, request.host)
            found = decoded(file)
            if file is None or found is None:
                return api.LoginAnswer()
            if not may_read(view, asker, request.host):
                raise SwarmError(ErrorCode.DENIED, f"no task of this node pulls from {request.host}")
            return api.LoginAnswer(found.username, found.password, file.created_at)

        self._read(turn, False, answer)

    @on(api.RenewRegistryLogin)
    def renew_login(self, request: api.RenewRegistryLogin, turn: Turn[None]) -> None:
        """Run the command of a login now."""

        async def renew() -> None:
            found = decoded(login_file(await self._barrier(), request.host))
            if found is None or not found.command:
                text = f"the cluster has no login for {request.host} that a command renews"
                raise SwarmError(ErrorCode.NOT_FOUND, text)
            await self._renew(request.host, found)

        self.answer_in_job(turn, renew)

    async def _renew(self, host: str, login: RegistryLogin) -> None:
        data = encoded(await renewed(host, login))
        update = UpdateFile(FileKind.SECRET, secret_name(host), data)

        async def decide(view: StoreView) -> tuple[Group, None]:
            return update_file(view, update, self._me, self._clock.now()), None

        await self._commit_newest(decide, self._me)

    async def _renew_logins(self) -> None:
        while True:
            await trio.sleep(FAILED_S)
            old = []
            with suppress(SwarmError):  # it leads no more
                old = to_renew(await self._barrier(), self._clock.now())
            for host, login in old:
                try:
                    await self._renew(host, login)
                except SwarmError as error:
                    log.warning("%s", error.text)

    # --- copies ----------------------------------------------------------------------------------------------------
    async def _keep_copies(self) -> None:
        while True:
            await trio.sleep(CHECK_S)
            self._send_removed_nodes()
            for follower in self._followers.values():
                follower.offer(api.ImageOrder())
            try:
                view = await self._barrier()
            except SwarmError:
                continue
            now = trio.current_time()
            self._making = {copy: until for copy, until in self._making.items() if until > now}
            for copy in copies_to_make(view, self._making):
                if self._order(copy.node_id, api.ImageOrder(bring=(copy.image,))):
                    self._making[copy] = now + MAKING_S
                    log.info("node %s gets a copy of image %s, which too few nodes have", copy.node_id, copy.image)

    def _order(self, node: NodeId, order: api.ImageOrder) -> bool:
        sink = self._followers.get(node)
        return sink is not None and sink.offer(order)

    # --- operators -------------------------------------------------------------------------------------------------
    @on(api.ListImages)
    def list_images(self, request: api.ListImages, turn: Turn[tuple[api.ImageView, ...]]) -> None:
        self._read(turn, False, lambda view: tuple([self._view(view, one) for one in images_of(view)]))

    def _view(self, view: StoreView, one: ClusterImage) -> api.ImageView:
        digest, have = one.image.digest, {node.id for node in one.nodes}
        trouble = [
            f"{node_name(view, node)}: {text}"
            for (of, node), text in self._trouble.items()
            if of == digest and node not in have
        ]
        names = tuple([node_name(view, node.id) for node in one.nodes])
        return api.ImageView(one.image.name, digest, one.image.size_bytes, names, one.services, tuple(trouble))

    @on(api.SpreadImage)
    def spread(self, request: api.SpreadImage, turn: Turn[tuple[str, ...]]) -> None:
        """Order the image on all nodes that are wanted and lack it."""

        def answer(view: StoreView) -> tuple[str, ...]:
            one = next((each for each in images_of(view) if each.image.digest == request.digest), None)
            if one is None:
                raise SwarmError(ErrorCode.NOT_FOUND, f"no node has image {request.digest}")
            have = {node.id for node in one.nodes}
            wanted = [find_node(view, name) for name in dict.fromkeys(request.nodes)] or [
                node for node in view.nodes() if node.status.state is NodeState.READY and node.id in self._followers
            ]
            order = api.ImageOrder(bring=(f"{one.image.name}@{request.digest}",))
            for node in wanted:
                self._trouble.pop((request.digest, node.id), None)
                if node.id not in have and not self._order(node.id, order):
                    text = f"node {node_name(view, node.id)} cannot get images: it is down, or has no Docker Engine"
                    raise SwarmError(ErrorCode.PRECONDITION, text)
            return tuple([node_name(view, node.id) for node in wanted])

        self._read(turn, False, answer)

    @on(api.RemoveImages)
    def remove(self, request: api.RemoveImages, turn: Turn[tuple[api.ImageView, ...]]) -> None:
        """Have all nodes forget the images."""

        def answer(view: StoreView) -> tuple[api.ImageView, ...]:
            images, found = images_of(view), dict[str, ClusterImage]()
            for text in dict.fromkeys(request.images):
                meant = [*named(images, text)]
                if not meant:
                    hint = "swarm image ls lists those that have; docker image rm deletes others on their node"
                    raise SwarmError(
                        ErrorCode.NOT_FOUND, f"no image {quoted(text)} has gone from node to node", {"hint": hint}
                    )
                found.update({one.image.digest: one for one in meant})
            needed = [f"{one.image.name} by {'; '.join(one.services)}" for one in found.values() if one.needs]
            if needed:
                text = (
                    f"these images are needed by revisions of services: {', '.join(needed)}; remove the services first"
                )
                raise SwarmError(ErrorCode.PRECONDITION, text)
            for one in found.values():
                for node in one.nodes:
                    self._order(node.id, api.ImageOrder(forget=(one.image.digest,)))
            return tuple([self._view(view, one) for one in found.values()])

        self._read(turn, False, answer)

    @on(api.PruneImages)
    def prune(self, request: api.PruneImages, turn: Turn[tuple[api.Prunable, ...]]) -> None:
        """Have all nodes delete what they may."""

        def answer(view: StoreView) -> tuple[api.Prunable, ...]:
            found = self._prunable(view)
            if not request.plan_only:
                for node in view.nodes():
                    if any(one.node == node_name(view, node.id) for one in found):
                        self._order(node.id, api.ImageOrder(clean=True))
            return found

        self._read(turn, False, answer)

    def _prunable(self, view: StoreView) -> tuple[api.Prunable, ...]:
        """The images that nodes can give to others, and may delete now."""
        found, now = [], trio.current_time()
        for node in view.nodes():
            held = {image.digest: image for image in node.description.images}
            free = [held[digest] for digest in self._deletions.allowed(view, node.id, held, now)]
            name = node_name(view, node.id)
            found += [api.Prunable(name, image.name, image.digest, image.size_bytes) for image in free]
        return tuple(found)

    @on(api.PruneAllImages)
    def prune_all(self, request: api.PruneAllImages, turn: Turn[api.Unused]) -> None:
        """Have all nodes delete what no container uses and no revision needs."""
        self.answer_in_job(turn, self._prune_all, request.plan_only)

    async def _prune_all(self, is_plan: bool) -> api.Unused:
        """After the wait for the nodes' reports, only their names are read from the view."""
        view = await self._barrier()
        needs = needs_of(view)
        # Those of old revisions; nodes name all others.
        found = [image for image in self._prunable(view) if image.digest in needs]
        self._tickets += 1
        report = self._reports[self._tickets] = Reports()
        order = api.ImageOrder(ticket=self._tickets, clean_all=not is_plan)
        nodes = [node.id for node in view.nodes() if "docker" in node.description.executors]
        report.awaited = {node for node in nodes if self._order(node, order)}
        with trio.move_on_after(REPORT_S):
            if report.awaited:
                await report.complete.wait()
        del self._reports[order.ticket]
        for node, images in report.images.items():
            found += [evolve(image, node=node_name(view, node)) for image in images]
        silent = [node_name(view, node) for node in nodes if node not in report.images]
        return api.Unused(tuple(found), tuple(silent))

    @on(api.ReportUnusedImages)
    def unused(self, request: api.ReportUnusedImages, turn: Turn[None]) -> None:
        """Take a node's part of it."""
        node, report = self._author(turn), self._reports.get(request.ticket)
        if report is not None and node in report.awaited:
            report.images[node] = request.images
            report.awaited.remove(node)
            if not report.awaited:
                report.complete.set()

    @on(api.FindNeededImages)
    def needed(self, request: api.FindNeededImages, turn: Turn[tuple[str, ...]]) -> None:
        """Say which images of a node's engine a service needs."""
        self._read(turn, False, lambda view: tuple(sorted(needed_among(view, request.references))))


@define
class Reports:
    """What nodes have said of their unused images."""

    awaited: set[NodeId] = field(factory=set)
    images: dict[NodeId, tuple[api.Prunable, ...]] = field(factory=dict)
    complete: trio.Event = field(factory=trio.Event)


async def renewed(host: str, login: RegistryLogin) -> RegistryLogin:
    """The login with the password that its command prints. Raises PRECONDITION with the command's own error."""
    why = f"it took more than {LOGIN_COMMAND_S:g} s"
    with trio.move_on_after(LOGIN_COMMAND_S):
        try:
            done = await threads.run_process(
                ["/bin/sh", "-c", login.command],
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                deliver_cancel=kill_group,
                start_new_session=True,
            )
        except (OSError, subprocess.SubprocessError) as error:
            why = str(error)
        else:
            password = done.stdout[:PASSWORD_BYTES_MAX].decode("utf-8", "replace").strip()
            if done.returncode == 0 and password:
                return RegistryLogin(login.username, password, login.command)
            why = done.stderr.decode("utf-8", "replace").strip() or f"exit code {done.returncode}, and no password"
    raise SwarmError(ErrorCode.PRECONDITION, f"the command that renews the login for {host} failed: {why}")
