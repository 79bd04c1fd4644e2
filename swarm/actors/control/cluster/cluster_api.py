"""Answers operators' requests about the cluster's settings, keys and state, as a part of the actor `control`."""

from __future__ import annotations

from swarm.actors.control import views
from swarm.actors.control.requests import READ_TIMEOUT_S, OperatorsActor, ending
from swarm.actors.raft.messages import SnapshotTaken, TakeSnapshot
from swarm.actors.store.messages import ReadBarrier
from swarm.ca.tokens import SECRET_RANDOM_BYTES, new_token
from swarm.model.changes import Group
from swarm.model.ids import ClusterId
from swarm.model.objects import Cluster
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.plan.requests import lookup, settings
from swarm.ports.clock import Clock
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import control as api
from swarm.wire.messages import locks as locks_api

SNAPSHOT_TIMEOUT_S = 60.0
"""Encoding a million objects takes a few seconds."""


class ClusterApi(OperatorsActor):
    """Shows and changes the settings, the permanent join tokens and the unlock key, and takes backups."""

    @on(api.GetCluster)
    def get_cluster(self, request: api.GetCluster, turn: Turn[Cluster]) -> None:
        self._read(turn, request.stale, _public)

    @on(api.UpdateClusterSettings)
    def update_cluster(self, request: api.UpdateClusterSettings, turn: Turn[Cluster]) -> None:
        entropy = self._manager.entropy
        self._write_then_read(
            turn, lambda view: settings.update_settings(view, request.version, request.settings, entropy), _public
        )

    @on(locks_api.GetUnlockKey)
    def get_unlock_key(self, request: locks_api.GetUnlockKey, turn: Turn[locks_api.UnlockKeyView]) -> None:
        """Get the key that locked managers ask for, or replace it by a new one."""

        def show(view: StoreView) -> locks_api.UnlockKeyView:
            return settings.show_unlock_key(lookup.the_cluster(view))

        def decide(view: StoreView) -> Group:
            return settings.rotate_unlock_key(lookup.the_cluster(view), self._manager.entropy)

        if request.rotate:
            self._write_then_read(turn, decide, show)
        else:
            self._read(turn, request.stale, show)

    @on(api.TakeBackup)
    def backup(self, request: api.TakeBackup, turn: StreamTurn[api.BackupPart]) -> None:
        self._tell_in_job(turn, send_backup, self._store, self._clock, turn.sink)

    @on(api.GetToken)
    def get_token(self, request: api.GetToken, turn: Turn[api.TokenView]) -> None:
        """Get a role's join token, or replace it by a new one."""

        def show(view: StoreView) -> api.TokenView:
            tokens = lookup.the_cluster(view).tokens
            token = tokens.manager if request.role is Role.MANAGER else tokens.worker
            return api.TokenView(token, self._manager.advertised())

        def decide(view: StoreView) -> Group:
            fresh = new_token(
                lookup.the_cluster(view).root_certificate, self._manager.entropy.bytes(SECRET_RANDOM_BYTES)
            )
            return settings.rotate_token(view, request.role, fresh)

        if request.rotate:
            self._write_then_read(turn, decide, show)
        else:
            self._read(turn, False, show)


def _public(view: StoreView) -> Cluster:
    return views.public_cluster(lookup.the_cluster(view))


async def send_backup(store: Ref, clock: Clock, sink: Sink[api.BackupPart]) -> None:
    """Send the state piece by piece, as fast as the reader takes it.

    The state is consistent, and contains everything that was acknowledged before the request.
    """
    with ending(sink):
        view: StoreView = await store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
        if view.cluster is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster is being created; try again in a moment")
        cluster_id = ClusterId(view.cluster.id)
        taken: SnapshotTaken = await store.ask(TakeSnapshot(), timeout_s=SNAPSHOT_TIMEOUT_S)
        for number, chunk in enumerate(taken.chunks, 1):
            last = number == len(taken.chunks)
            await sink.send(api.BackupPart(chunk, cluster_id, taken.index, clock.now(), last))
