"""Answers operators' requests about volumes, as a part of the actor `control`.

`volume_requests.py` and `volume_directories.py` decide, and `driver_volumes.py` for those that drivers make.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

import trio

from swarm.actors.control.requests import OperatorsActor
from swarm.model.changes import Group
from swarm.model.ids import NodeId
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import Directory
from swarm.plan.requests import csi_volumes as driver_volumes
from swarm.plan.requests import volume_directories
from swarm.plan.requests import volumes as volume_requests
from swarm.plan.volumes.reconcile import replace_directories
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages import volumes as api
from swarm.wire.messages.csi_volumes import CreateDriverVolume, UpdateDriverVolume
from swarm.wire.messages.volume_moves import MeasureDirectories, RelayMeasurement

MEASURE_S = 5.0
"""How long to wait for nodes to scan their directories. After that, `volume inspect` shows their last report."""


class VolumesApi(OperatorsActor):
    """Lists volumes, changes where they are, and declares those of drivers."""

    @on(api.ListVolumes)
    def list_volumes(self, request: api.ListVolumes, turn: Turn[tuple[api.VolumeView, ...]]) -> None:
        self._read(turn, request.stale, volume_requests.volume_views)

    @on(api.InspectVolume)
    def inspect_volume(self, request: api.InspectVolume, turn: Turn[api.VolumeView]) -> None:
        self._read(turn, False, lambda view: volume_requests.named_view(view, request.name))

    @on(api.RemoveVolumes)
    def remove_volumes(self, request: api.RemoveVolumes, turn: Turn[tuple[api.VolumeView, ...]]) -> None:
        self._write_and_return(turn, lambda view: volume_requests.remove_volumes(view, request.names, request.force))

    # --- local volumes ---------------------------------------------------------------------------------------------
    @on(api.UpdateVolume)
    def update_volume(self, request: api.UpdateVolume, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Group:
            return volume_directories.set_homes(
                view, request.name, request.homes, self._clock.now(), self._manager.entropy
            )

        self._write_local(turn, request.name, decide)

    @on(api.SetCopies)
    def set_copies(self, request: api.SetCopies, turn: Turn[api.VolumeView]) -> None:
        self._write_local(turn, request.name, lambda view: volume_requests.set_copies(view, request, self._clock.now()))

    @on(api.MoveVolume)
    def move_volume(self, request: api.MoveVolume, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Group:
            return volume_requests.move_volume(
                view, request.name, request.node, self._clock.now(), self._manager.entropy
            )

        self._write_local(turn, request.name, decide)

    @on(api.PromoteDirectory)
    def promote_directory(self, request: api.PromoteDirectory, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Group:
            volume = volume_requests.find_volume(view, request.name)
            return volume_directories.promote_directory(view, volume, request, self._manager.entropy)

        self._write_local(turn, request.name, decide)

    @on(api.PruneDirectories)
    def prune_directories(self, request: api.PruneDirectories, turn: Turn[tuple[api.DirectoryView, ...]]) -> None:
        async def decide(view: StoreView) -> tuple[Group, tuple[api.DirectoryView, ...]]:
            volume = volume_requests.find_volume(view, request.name)
            doomed, group = volume_directories.prune_directories(view, volume, request)
            if group:
                # The last report may be ten seconds old, and the primary may have been deleted since.
                marked = [home.node_id for home in volume.homes if home.generation is not None]
                scanned = await self._scan(marked, request.name, wants_sizes=False)
                volume_directories.check_primaries(view, volume, scanned)
            return group, doomed

        self.answer_in_job(turn, self._commit_newest, decide, self._author(turn))

    @on(api.ListVolumeDirectories)
    def list_directories(self, request: api.ListVolumeDirectories, turn: Turn[tuple[api.DirectoryView, ...]]) -> None:
        self.answer_in_job(turn, self._list_directories, request.name)

    async def _list_directories(self, name: str) -> tuple[api.DirectoryView, ...]:
        volume = volume_requests.find_volume(await self._barrier(), name)
        measured = await self._scan({one.node_id for one in volume.directories}, name, wants_sizes=True)
        for id, directories in measured.items():
            volume = replace_directories(volume, id, directories)
        # The view may have moved on. It only supplies the names of nodes.
        return volume_directories.describe_directories(self._local(), volume)

    async def _scan(
        self, nodes: Iterable[NodeId], name: str, *, wants_sizes: bool
    ) -> dict[NodeId, tuple[Directory, ...]]:
        """Return the current directories of a volume on those of the nodes that answer in time."""
        found: dict[NodeId, tuple[Directory, ...]] = {}
        with trio.move_on_after(MEASURE_S):
            async with trio.open_nursery() as nursery:
                for id in sorted(nodes):
                    node = self._local().node(id)
                    if node is not None and node.status.state is NodeState.READY:
                        nursery.start_soon(self._scan_node, RelayMeasurement(id, name, wants_sizes), found)
        return found

    async def _scan_node(self, request: RelayMeasurement, found: dict[NodeId, tuple[Directory, ...]]) -> None:
        """Add a node's answer to `found`. A worker has a link to only one manager, which need not be the leader."""
        with suppress(SwarmError):
            found[request.node_id] = await self._ask_node(request)
            return
        for manager in self._manager.managers("control"):
            with suppress(SwarmError):
                found[request.node_id] = await manager.ask(request, timeout_s=MEASURE_S)
                return

    @on(RelayMeasurement)
    def relay_measurement(self, request: RelayMeasurement, turn: Turn[tuple[Directory, ...]]) -> None:
        self.answer_in_job(turn, self._ask_node, request)

    async def _ask_node(self, request: RelayMeasurement) -> tuple[Directory, ...]:
        carrier = self._manager.node.actor_of(request.node_id, "carrier")
        if carrier is None:
            raise SwarmError(ErrorCode.NOT_FOUND, "the node has no link to this manager")
        return await carrier.ask(MeasureDirectories(request.volume, request.wants_sizes), timeout_s=MEASURE_S)

    def _write_local(self, turn: Turn[api.VolumeView], name: str, decide: Callable[[StoreView], Group]) -> None:
        self._write_then_read(turn, decide, lambda after: volume_requests.local_view(after, name))

    # --- volumes of drivers ----------------------------------------------------------------------------------------
    @on(CreateDriverVolume)
    def create_driver_volume(self, request: CreateDriverVolume, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Group:
            return driver_volumes.create_driver_volume(view, request.spec, self._clock.now(), self._manager.entropy)

        self._write_then_read(turn, decide, lambda after: _of_driver(after, request.spec.name))

    @on(UpdateDriverVolume)
    def update_driver_volume(self, request: UpdateDriverVolume, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Group:
            return driver_volumes.update_driver_volume(view, request.name, request.availability)

        self._write_then_read(turn, decide, lambda after: _of_driver(after, request.name))


def _of_driver(view: StoreView, name: str) -> api.VolumeView:
    return driver_volumes.driver_volume_view(view, driver_volumes.find_driver_volume(view, name))
