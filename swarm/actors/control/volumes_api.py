"""Answers operators' requests about volumes, as a part of the actor `control`. `volume_requests.py` decides."""

from __future__ import annotations

from swarm.actors.context import ManagerContext
from swarm.actors.control import copy_requests, volume_requests
from swarm.actors.control.requests import OperatorsActor, Read
from swarm.model.changes import Group
from swarm.model.store.view import StoreView
from swarm.runtime.actor import on
from swarm.runtime.turn import Turn
from swarm.wire.messages import volumes as api


class VolumesApi(OperatorsActor):
    """Lists and changes where volumes are."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._entropy = manager.entropy

    @on(api.ListVolumes)
    def list_volumes(self, request: api.ListVolumes, turn: Turn[tuple[api.VolumeView, ...]]) -> None:
        """List all volumes."""
        self._read(turn, request.stale, volume_requests.volume_views)

    @on(api.InspectVolume)
    def inspect_volume(self, request: api.InspectVolume, turn: Turn[api.VolumeView]) -> None:
        """Get one volume."""
        self._read(turn, False, lambda view: volume_requests.named_view(view, request.name))

    @on(api.UpdateVolume)
    def update_volume(self, request: api.UpdateVolume, turn: Turn[api.VolumeView]) -> None:
        """Say where a volume's data are."""

        def decide(view: StoreView) -> tuple[Group, Read[api.VolumeView]]:
            group = volume_requests.update_volume(view, request.name, request.homes, self._clock.now())
            return group, lambda after: volume_requests.volume_view(
                after, volume_requests.find_volume(after, request.name)
            )

        self._write(turn, decide)

    @on(api.SetCopies)
    def set_copies(self, request: api.SetCopies, turn: Turn[api.VolumeView]) -> None:
        """Say how a volume is copied."""

        def decide(view: StoreView) -> tuple[Group, Read[api.VolumeView]]:
            group = copy_requests.set_copies(view, request, self._clock.now())
            return group, lambda after: volume_requests.volume_view(
                after, volume_requests.find_volume(after, request.name)
            )

        self._write(turn, decide)

    @on(api.MoveVolume)
    def move_volume(self, request: api.MoveVolume, turn: Turn[api.VolumeView]) -> None:
        """Begin to move a volume."""

        def decide(view: StoreView) -> tuple[Group, Read[api.VolumeView]]:
            group = volume_requests.move_volume(
                view, request.name, request.node, self._entropy.new(), self._clock.now()
            )
            return group, lambda after: volume_requests.volume_view(
                after, volume_requests.find_volume(after, request.name)
            )

        self._write(turn, decide)

    @on(api.RemoveVolumes)
    def remove_volumes(self, request: api.RemoveVolumes, turn: Turn[tuple[api.VolumeView, ...]]) -> None:
        """Forget volumes, and answer with them."""

        def decide(view: StoreView) -> tuple[Group, Read[tuple[api.VolumeView, ...]]]:
            removed, group = volume_requests.remove_volumes(view, request.names, request.force)
            return group, lambda after: removed

        self._write(turn, decide)
