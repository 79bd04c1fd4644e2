"""Implements the leader's `restore-api` actor, which serves `swarm volume restore`.

The decisions are in `plan/requests/volume_restores.py`.
"""

from __future__ import annotations

from swarm.actors.control.requests import OperatorApiActor
from swarm.model.backups.operations import BackupOperation
from swarm.model.changes import Transaction
from swarm.model.store.node_names import format_author_name
from swarm.model.store.view import StoreView
from swarm.plan.requests import volume_restores
from swarm.plan.requests.authorization import find_author
from swarm.runtime.actor import handles
from swarm.runtime.turn import Turn
from swarm.wire.messages import volume_restores as api


class RestoreApi(OperatorApiActor):
    """The `restore-api` actor."""

    @handles(api.RestoreVolume)
    def restore_volume(self, request: api.RestoreVolume, turn: Turn[api.RestoreView]) -> None:
        author, id = self._get_author(turn), self._manager.entropy.new()

        def decide(view: StoreView) -> Transaction:
            user, name = find_author(view, author), format_author_name(view, author)
            return volume_restores.start_restore(view, request, user, name, id, self._clock.now())

        def build_reply(view: StoreView) -> api.RestoreView:
            return volume_restores.build_restore_view(view, volume_restores.find_restore(view, id, None))

        self._write_then_read(turn, decide, build_reply)

    @handles(api.InspectRestore)
    def inspect_restore(self, request: api.InspectRestore, turn: Turn[api.RestoreView]) -> None:
        author = self._get_author(turn)

        def build_reply(view: StoreView) -> api.RestoreView:
            operation = volume_restores.find_restore(view, request.operation_id, find_author(view, author))
            return volume_restores.build_restore_view(view, operation)

        self._serve_read(turn, False, build_reply)

    @handles(api.ConfirmRestore)
    def confirm_restore(self, request: api.ConfirmRestore, turn: Turn[None]) -> None:
        author = self._get_author(turn)

        def decide(view: StoreView) -> Transaction:
            return volume_restores.confirm_restore(view, request.name, request.operation_id, find_author(view, author))

        self._write_then_read(turn, decide, lambda after: None)

    @handles(api.CancelRestore)
    def cancel_restore(self, request: api.CancelRestore, turn: Turn[tuple[BackupOperation, ...]]) -> None:
        author = self._get_author(turn)

        def decide(view: StoreView) -> tuple[tuple[BackupOperation, ...], Transaction]:
            user, name, now = find_author(view, author), format_author_name(view, author), self._clock.now()
            return volume_restores.cancel_restores(view, request.name, request.operation_id, user, name, now)

        self._write_and_return(turn, decide)
