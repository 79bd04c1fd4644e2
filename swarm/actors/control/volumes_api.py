"""Answers operators' requests about volumes, as a part of the actor `control`.

`volume_requests.py` decides, and `driver_volumes.py` for those that drivers make.
"""

from __future__ import annotations

from collections.abc import Callable

from swarm.actors.control import driver_volumes, volume_requests
from swarm.actors.control.requests import OperatorsActor
from swarm.model.changes import Group
from swarm.model.store.view import StoreView
from swarm.runtime.actor import on
from swarm.runtime.turn import Turn
from swarm.wire.messages import volumes as api
from swarm.wire.messages.driver_volumes import CreateDriverVolume, UpdateDriverVolume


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
        name, now = request.name, self._clock.now
        self._write_local(turn, name, lambda view: volume_requests.update_volume(view, name, request.homes, now()))

    @on(api.SetCopies)
    def set_copies(self, request: api.SetCopies, turn: Turn[api.VolumeView]) -> None:
        self._write_local(turn, request.name, lambda view: volume_requests.set_copies(view, request, self._clock.now()))

    @on(api.MoveVolume)
    def move_volume(self, request: api.MoveVolume, turn: Turn[api.VolumeView]) -> None:
        def decide(view: StoreView) -> Group:
            ticket = self._manager.entropy.new()
            return volume_requests.move_volume(view, request.name, request.node, ticket, self._clock.now())

        self._write_local(turn, request.name, decide)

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
