"""Handles the `control` actor's requests about anonymous volumes. The decisions are in `plan/requests/anonymous_volumes.py`."""

from __future__ import annotations

from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.node_calls import (
    ask_node,
)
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
        deletion = api.DeleteAnonymousVolume(volume.name)
        try:
            await ask_node(self._manager.node, volume.node_id, deletion, timeout_s=DELETION_TIMEOUT_S)
        except SwarmError as error:
            text = f"cannot delete volume {volume.short_name} on {volume.node}: {error.text}"
            raise SwarmError(ErrorCode.PRECONDITION, text) from None
        return volume
