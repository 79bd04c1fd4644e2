"""Handles the leader's part of `swarm volume import`. The decision is in `plan/requests/volume_archives.py`."""

from __future__ import annotations

from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.control.user_permissions import authorize_message
from swarm.model.changes import Transaction
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.volume_archives import commit_import
from swarm.runtime.actor import handles
from swarm.runtime.turn import Turn
from swarm.wire.messages.exec import CommitVolumeImport, RunExec


class VolumeImportsApi(OperatorApiActor):
    """The handler for `CommitVolumeImport`."""

    @handles(CommitVolumeImport)
    def commit_volume_import(self, request: CommitVolumeImport, turn: Turn[None]) -> None:
        """Commit the data that a node has staged as the volume's new generation."""
        author = NodeId(f"{USER_PREFIX}{request.person}") if request.person else self._get_author(turn)

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            # Another stack's service may have started to use the volume during the upload.
            if (user := find_author(view, author)) is not None:
                authorize_message(
                    view, user, RunExec(request.grant.volume, VolumeArchiveSpec(ArchiveAction.IMPORT), "")
                )
            now, ids = self._clock.now(), self._manager.entropy
            return commit_import(
                view, request.node_id, request.grant, now, ids, is_confirmed=request.is_confirmed
            ), None

        self.answer_in_job(turn, self._commit_with_retry, decide, author)
