"""Handles the `control` actor's requests about anonymous volumes. The decisions are in `plan/requests/anonymous_volumes.py`."""

from __future__ import annotations

from swarm.actors.control.requests import OperatorApiActor
from swarm.model.changes import Delete, Kind
from swarm.model.volumes.inventory import AnonymousVolumeView
from swarm.plan.requests import anonymous_volumes
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages import data_mounts as api

DELETION_TIMEOUT_S = 120.0
"""Seconds to wait for a node to delete a volume, which may have millions of files."""


class AnonymousVolumesApi(OperatorApiActor):
    """Request handlers that list and delete anonymous volumes."""

    @handles(api.ListAnonymousVolumes)
    def list_anonymous_volumes(
        self, request: api.ListAnonymousVolumes, turn: Turn[tuple[AnonymousVolumeView, ...]]
    ) -> None:
        self._serve_read(turn, request.stale, anonymous_volumes.list_anonymous_volumes)

    @handles(api.PruneAnonymousVolume)
    def prune_anonymous_volume(self, request: api.PruneAnonymousVolume, turn: Turn[AnonymousVolumeView]) -> None:
        self.answer_in_job(turn, self._prune_anonymous_volume, request)

    async def _prune_anonymous_volume(self, request: api.PruneAnonymousVolume) -> AnonymousVolumeView:
        view = await self._read_latest_view()
        mount = anonymous_volumes.find_prunable_volume(view, request.name)
        volume = anonymous_volumes.describe_anonymous_volume(view, mount)
        if request.is_dry_run:
            return volume
        if mount.departed_host:  # only the record is within reach, and deleting it ends its slot's wait
            if refusal := await self._commit((Delete(Kind.DATA_MOUNT, mount.id),)):
                raise refusal
            return volume
        # A worker is connected to only one manager, which need not be the leader.
        relay, reason = api.RelayVolumeDeletion(volume.node_id, volume.name), "the node is not connected"
        for manager in (None, *self._manager.list_manager_actors("control")):
            try:
                if manager is None:
                    await self._request_deletion(relay)
                else:
                    await manager.ask(relay, timeout_s=DELETION_TIMEOUT_S)
                return volume
            except SwarmError as error:
                if error.code not in (ErrorCode.NOT_FOUND, ErrorCode.UNAVAILABLE):
                    reason = error.text
                    break
        raise SwarmError(ErrorCode.PRECONDITION, f"cannot delete volume {volume.short_name} on {volume.node}: {reason}")

    @handles(api.RelayVolumeDeletion)
    def relay_volume_deletion(self, request: api.RelayVolumeDeletion, turn: Turn[None]) -> None:
        self.answer_in_job(turn, self._request_deletion, request)

    async def _request_deletion(self, request: api.RelayVolumeDeletion) -> None:
        carrier = self._manager.node.find_actor(request.node_id, "carrier")
        if carrier is None:
            raise SwarmError(ErrorCode.NOT_FOUND, "the node is not connected to this manager")
        await carrier.ask(api.DeleteAnonymousVolume(request.name), timeout_s=DELETION_TIMEOUT_S)
