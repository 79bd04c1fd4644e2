"""Handles the previews of losses for the `control` actor. The decisions are in `plan/losses`."""

from __future__ import annotations

from collections.abc import Callable

from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.control.slices import run_in_slices
from swarm.model.changes import Transaction
from swarm.model.ids import Instant
from swarm.model.reports.recovery_sources import AffectedVolume
from swarm.model.store.view import StoreView
from swarm.plan.losses.backups import preview_backup_losses
from swarm.plan.losses.mounts import list_mount_losses
from swarm.plan.losses.nodes import list_node_losses
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.backup_policies import set_backup_policy
from swarm.plan.requests.backup_targets import update_target
from swarm.plan.requests.lookup import find_node, find_service
from swarm.plan.requests.volume_directories import preview_promotion
from swarm.plan.requests.volumes import find_volume
from swarm.plan.volumes.explain import list_affected_volumes
from swarm.plan.volumes.left_behind import list_node_update_losses
from swarm.runtime.actor import handles
from swarm.runtime.turn import Turn
from swarm.wire.messages import losses as api
from swarm.wire.messages.backups import SetBackupPolicy, UpdateBackupTarget
from swarm.wire.messages.what_if import PreviewNodeLoss

_Losses = tuple[api.DataLoss, ...]


class LossesApi(OperatorApiActor):
    """The request handlers that tell a command what it is about to lose."""

    @handles(api.PreviewServiceRollback)
    def preview_service_rollback(self, request: api.PreviewServiceRollback, turn: Turn[_Losses]) -> None:
        def build_reply(view: StoreView) -> _Losses:
            service = find_service(view, request.who)
            number = service.previous if request.to_revision is None else request.to_revision
            revision = None if number is None else view.revision(service.id, number)
            return () if revision is None else list_mount_losses(view, [revision.spec], is_rollback=True)

        self._serve_read(turn, False, build_reply)

    @handles(api.PreviewServiceRemoval)
    def preview_service_removal(self, request: api.PreviewServiceRemoval, turn: Turn[_Losses]) -> None:
        def build_reply(view: StoreView) -> _Losses:
            services = {it.id: it for it in filter(None, map(view.get_service_by_name, request.names))}
            return list_mount_losses(view, (), list(services.values()))

        self._serve_read(turn, False, build_reply)

    @handles(api.PreviewNodeRemoval)
    def preview_node_removal(self, request: api.PreviewNodeRemoval, turn: Turn[_Losses]) -> None:
        self._serve_read(turn, False, lambda view: list_node_losses(view, find_node(view, request.who).id))

    @handles(PreviewNodeLoss)
    def preview_node_loss(self, request: PreviewNodeLoss, turn: Turn[tuple[AffectedVolume, ...]]) -> None:
        self._serve_read(
            turn, False, lambda view: list_affected_volumes(view, find_node(view, request.who), self._clock.now())
        )

    @handles(api.PreviewNodeUpdate)
    def preview_node_update(self, request: api.PreviewNodeUpdate, turn: Turn[_Losses]) -> None:
        self._serve_read(
            turn, False, lambda view: list_node_update_losses(view, find_node(view, request.who), request.spec)
        )

    @handles(api.PreviewPromotion)
    def preview_group(self, request: api.PreviewPromotion, turn: Turn[api.PromotionPreview]) -> None:
        self._serve_read(
            turn, False, lambda view: preview_promotion(view, find_volume(view, request.name), request.directory)
        )

    @handles(api.PreviewVolumeRetention)
    def preview_volume_retention(self, request: api.PreviewVolumeRetention, turn: Turn[_Losses]) -> None:
        change = SetBackupPolicy(request.name, request.target, keep=request.keep)
        self._preview_retention(turn, lambda view, now: set_backup_policy(view, change, now))

    @handles(api.PreviewClusterRetention)
    def preview_cluster_retention(self, request: api.PreviewClusterRetention, turn: Turn[_Losses]) -> None:
        change = UpdateBackupTarget(request.name, cluster_keep=request.keep)
        self._preview_retention(turn, lambda view, now: update_target(view, change, now)[1])

    def _preview_retention(self, turn: Turn[_Losses], decide: Callable[[StoreView, Instant], Transaction]) -> None:
        async def build_reply() -> _Losses:
            view, now = await self._read_latest_view(), self._clock.now()
            change = authorize_changes(view, decide(view, now), self._get_author(turn))
            return await run_in_slices(preview_backup_losses(view.dump(), view.version, change, now))

        self.answer_in_job(turn, build_reply)
