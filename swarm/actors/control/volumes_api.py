"""Handles the `control` actor's requests about volumes.

The decisions are in `plan/requests/volumes.py`, `plan/requests/volume_directories.py` and `plan/requests/csi_volumes.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.node_calls import (
    ask_nodes,
)
from swarm.model.changes import Transaction
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import VolumeDirectory
from swarm.plan.requests import csi_volumes as csi_volume_requests
from swarm.plan.requests import volume_directories
from swarm.plan.requests import volumes as volume_requests
from swarm.plan.requests.backup_status import add_backup_statuses
from swarm.plan.requests.lookup import find_node
from swarm.plan.volumes.explain import add_recovery_source
from swarm.plan.volumes.reconcile import replace_directories
from swarm.runtime.actor import handles
from swarm.runtime.turn import Turn
from swarm.wire.messages import volumes as api
from swarm.wire.messages.csi_volumes import CreateCsiVolume, UpdateCsiVolume
from swarm.wire.messages.volume_moves import MeasureDirectories

DIRECTORY_SCAN_TIMEOUT_S = 5.0
"""Seconds to wait for nodes to scan their volume directories. If a node takes longer, `volume inspect` shows its last
report instead.
"""


class VolumesApi(OperatorApiActor):
    """Request handlers that list, move, replicate and remove local volumes, and create CSI volumes."""

    @handles(api.ListVolumes)
    def list_volumes(self, request: api.ListVolumes, turn: Turn[tuple[api.VolumeView, ...]]) -> None:
        def build_reply(view: StoreView) -> tuple[api.VolumeView, ...]:
            return add_backup_statuses(view, volume_requests.list_volume_views(view), self._clock.now())

        self._serve_read(turn, request.stale, build_reply)

    @handles(api.InspectVolume)
    def inspect_volume(self, request: api.InspectVolume, turn: Turn[api.VolumeView]) -> None:
        def build_reply(view: StoreView) -> api.VolumeView:
            entry, now = volume_requests.find_volume_view(view, request.name), self._clock.now()
            return add_backup_statuses(view, (add_recovery_source(view, entry, now),), now)[0]

        self._serve_read(turn, False, build_reply)

    @handles(api.RemoveVolumes)
    def remove_volumes(self, request: api.RemoveVolumes, turn: Turn[tuple[api.VolumeView, ...]]) -> None:
        self._write_and_return(
            turn, lambda view: volume_requests.remove_volumes(view, request.names, request.force, now=self._clock.now())
        )

    # --- local volumes ---------------------------------------------------------------------------------------------
    @handles(api.UpdateVolume)
    def update_volume(self, request: api.UpdateVolume, turn: Turn[api.VolumeView]) -> None:
        author = self._get_author(turn)

        async def scan_and_update() -> api.VolumeView:
            before = await self._read_latest_view()
            nodes = {find_node(before, name).id for name in request.homes}
            if stored := before.volumes.get_by_name(request.name):  # its last report may predate the first writes
                nodes.update(stored.nodes, [it.node_id for it in stored.directories if it.is_mounted_path])
            scans = await self._scan_directories(nodes, request.name, wants_sizes=False)

            async def decide(view: StoreView) -> tuple[Transaction, None]:
                now, ids = self._clock.now(), self._manager.entropy
                return volume_directories.set_primary_nodes(view, request.name, request.homes, now, ids, scans), None

            await self._commit_with_retry(decide, author)
            return volume_requests.find_local_volume_view(self._local_view(), request.name)

        self.answer_in_job(turn, scan_and_update)

    @handles(api.SetVolumeReplication)
    def set_replication(self, request: api.SetVolumeReplication, turn: Turn[api.VolumeView]) -> None:
        self._write_local_volume(
            turn, request.name, lambda view: volume_requests.set_replication_rule(view, request, self._clock.now())
        )

    @handles(api.MoveVolume)
    def move_volume(self, request: api.MoveVolume, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Transaction:
            return volume_requests.move_volume(
                view, request.name, request.node, self._clock.now(), self._manager.entropy
            )

        self._write_local_volume(turn, request.name, decide)

    @handles(api.PromoteDirectory)
    def promote_directory(self, request: api.PromoteDirectory, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Transaction:
            volume = volume_requests.find_volume(view, request.name)
            return volume_directories.promote_directory(view, volume, request, self._manager.entropy)

        self._write_local_volume(turn, request.name, decide)

    @handles(api.PruneDirectories)
    def prune_directories(self, request: api.PruneDirectories, turn: Turn[tuple[api.DirectoryView, ...]]) -> None:
        async def decide(view: StoreView) -> tuple[Transaction, tuple[api.DirectoryView, ...]]:
            volume = volume_requests.find_volume(view, request.name)
            doomed, group = volume_directories.prune_directories(view, volume, request)
            if group:
                # The last report may be ten seconds old, and the primary may have been deleted since.
                marked = [primary.node_id for primary in volume.homes if primary.generation is not None]
                scanned = await self._scan_directories(marked, request.name, wants_sizes=False)
                volume_directories.check_primaries(view, volume, scanned)
            return group, doomed

        self.answer_in_job(turn, self._commit_with_retry, decide, self._get_author(turn))

    @handles(api.ListVolumeDirectories)
    def list_directories(self, request: api.ListVolumeDirectories, turn: Turn[tuple[api.DirectoryView, ...]]) -> None:
        self.answer_in_job(turn, self._list_directories, request.name)

    async def _list_directories(self, name: str) -> tuple[api.DirectoryView, ...]:
        volume = volume_requests.find_volume(await self._read_latest_view(), name)
        measured = await self._scan_directories(
            {directory.node_id for directory in volume.directories}, name, wants_sizes=True
        )
        for id, directories in measured.items():
            volume = replace_directories(volume, id, directories)
        # The local view may be newer than `volume`, but it only supplies node names.
        return volume_directories.describe_directories(self._local_view(), volume)

    async def _scan_directories(
        self, nodes: Iterable[NodeId], name: str, *, wants_sizes: bool
    ) -> dict[NodeId, tuple[VolumeDirectory, ...]]:
        """Ask the given nodes to scan their directories for the volume, and return the results of the nodes that reply
        in time.
        """
        results: dict[NodeId, tuple[VolumeDirectory, ...]] = {}
        requests = dict.fromkeys(sorted(nodes), MeasureDirectories(name, wants_sizes))
        timeout_s = DIRECTORY_SCAN_TIMEOUT_S
        await ask_nodes(self._manager, requests, results.__setitem__, timeout_s=timeout_s, total_timeout_s=timeout_s)
        return results

    def _write_local_volume(
        self, turn: Turn[api.VolumeView], name: str, decide: Callable[[StoreView], Transaction]
    ) -> None:
        self._write_then_read(turn, decide, lambda after: volume_requests.find_local_volume_view(after, name))

    # --- CSI volumes ------------------------------------------------------------------------------------------------
    @handles(CreateCsiVolume)
    def create_driver_volume(self, request: CreateCsiVolume, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Transaction:
            return csi_volume_requests.create_csi_volume(view, request.spec, self._clock.now(), self._manager.entropy)

        self._write_then_read(turn, decide, lambda after: _find_csi_volume_view(after, request.spec.name))

    @handles(UpdateCsiVolume)
    def update_driver_volume(self, request: UpdateCsiVolume, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Transaction:
            return csi_volume_requests.update_csi_volume(view, request.name, request.availability)

        self._write_then_read(turn, decide, lambda after: _find_csi_volume_view(after, request.name))


def _find_csi_volume_view(view: StoreView, name: str) -> api.VolumeView:
    return csi_volume_requests.build_csi_volume_view(view, csi_volume_requests.find_csi_volume(view, name))
