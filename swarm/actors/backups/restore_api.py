"""Implements the leader's `restore-api` actor, which serves `swarm volume restore` and `swarm volume verify`.

The decisions are in `plan/requests/volume_restores.py` and `volume_verifications.py`.
"""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.actors.control.requests import OperatorApiActor, ReplyBuilder
from swarm.actors.node_calls import ask_nodes
from swarm.model.backups.operations import BackupOperation
from swarm.model.changes import Transaction
from swarm.model.ids import NodeId
from swarm.model.store.node_names import format_author_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import VolumeDirectory
from swarm.plan.requests import volume_restores, volume_verifications
from swarm.plan.requests.authorization import find_author
from swarm.runtime.actor import handles
from swarm.runtime.turn import Turn
from swarm.wire.messages import volume_restores as api
from swarm.wire.messages.volume_moves import MeasureDirectories

DELETION_WAIT_S = 8.0
"""Seconds for which the reply about a finished verification waits for the deletion of its copies."""
DELETION_POLL_INTERVAL_S = 0.25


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

    @handles(api.RestoreFencedVolume)
    def restore_fenced_volume(self, request: api.RestoreFencedVolume, turn: Turn[api.RestoreView | None]) -> None:
        author, new_id = self._get_author(turn), self._manager.entropy.new()

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[api.RestoreView | None]]:
            name, now = format_author_name(view, author), self._clock.now()
            id, transaction = volume_restores.start_fenced_restore(view, request.who, request.name, name, new_id, now)

            def build_reply(after: StoreView) -> api.RestoreView | None:
                operation = after.backups.get_operation(id)
                return None if operation is None else volume_restores.build_restore_view(after, operation)

            return transaction, build_reply

        self._serve_write(turn, decide)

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

    @handles(api.VerifyBackup)
    def verify_backup(self, request: api.VerifyBackup, turn: Turn[api.VerificationView]) -> None:
        author, new_id = self._get_author(turn), self._manager.entropy.new()

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[api.VerificationView]]:
            id, transaction = volume_verifications.start_verification(view, request, author, new_id, self._clock.now())

            def build_reply(after: StoreView) -> api.VerificationView:
                operation = volume_verifications.find_verification(after, id, None)
                return volume_verifications.build_verification_view(after, operation)

            return transaction, build_reply

        self._serve_write(turn, decide)

    @handles(api.InspectVerification)
    def inspect_verification(self, request: api.InspectVerification, turn: Turn[api.VerificationView]) -> None:
        author = self._get_author(turn)

        async def read() -> api.VerificationView:
            view = await self._read_latest_view()
            operation = volume_verifications.find_verification(view, request.operation_id, find_author(view, author))
            reply = volume_verifications.build_verification_view(view, operation)
            return evolve(reply, is_copy_deleted=operation.is_finished and await self._wait_for_deletion(operation))

        self.answer_in_job(turn, read)

    async def _wait_for_deletion(self, operation: BackupOperation) -> bool:
        """Return True once the operation's node no longer has the copies, or False if it does not say so in time."""
        with trio.move_on_after(DELETION_WAIT_S):
            for name in operation.destinations:
                while (directories := await self._scan(operation.node_id, name)) != ():
                    if directories is None:
                        return False
                    await trio.sleep(DELETION_POLL_INTERVAL_S)
            return True
        return False

    async def _scan(self, node_id: NodeId, volume: str) -> tuple[VolumeDirectory, ...] | None:
        replies: dict[NodeId, tuple[VolumeDirectory, ...]] = {}
        requests, timeout_s = {node_id: MeasureDirectories(volume, False)}, DELETION_WAIT_S
        await ask_nodes(self._manager, requests, replies.__setitem__, timeout_s=timeout_s, total_timeout_s=timeout_s)
        return replies.get(node_id)

    @handles(api.CancelVerification)
    def cancel_verification(
        self, request: api.CancelVerification, turn: Turn[tuple[api.VerificationView, ...]]
    ) -> None:
        author = self._get_author(turn)
        self._write_and_return(
            turn, lambda view: volume_verifications.cancel_verifications(view, request.name, author, self._clock.now())
        )
