"""Handles the `control` actor's requests about cluster settings, keys and backups."""

from __future__ import annotations

from attrs import evolve

from swarm.actors.control import views
from swarm.actors.control.requests import READ_TIMEOUT_S, OperatorApiActor, closing_sink
from swarm.actors.raft.messages import SnapshotTaken, TakeSnapshot
from swarm.actors.store.messages import ReadBarrier
from swarm.ca.tokens import SECRET_RANDOM_BYTES, generate_token
from swarm.model.backups.recovery import RecoveryStatus
from swarm.model.changes import Transaction
from swarm.model.ids import ClusterId
from swarm.model.objects import Cluster
from swarm.model.specs import ClusterSettings, IngressSettings
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.plan.backups.recovery_status import build_recovery_status
from swarm.plan.requests import lookup, settings
from swarm.ports.clock import Clock
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import control as api
from swarm.wire.messages import locks as locks_api
from swarm.wire.messages.recovery import GetRecoveryStatus

SNAPSHOT_TIMEOUT_S = 60.0
"""Seconds to wait for a store snapshot. Encoding a million objects takes a few seconds."""


class ClusterApi(OperatorApiActor):
    """Request handlers for cluster settings, permanent join tokens, the unlock key and backups."""

    @handles(api.GetCluster)
    def get_cluster(self, request: api.GetCluster, turn: Turn[Cluster]) -> None:
        self._serve_read(turn, request.stale, _get_public_cluster)

    @handles(api.UpdateClusterSettings)
    def update_cluster(self, request: api.UpdateClusterSettings, turn: Turn[Cluster]) -> None:
        entropy = self._manager.entropy
        self._write_then_read(
            turn,
            lambda view: settings.update_settings(view, request.version, _complete_settings(view, request), entropy),
            _get_public_cluster,
        )

    @handles(locks_api.GetUnlockKey)
    def get_unlock_key(self, request: locks_api.GetUnlockKey, turn: Turn[locks_api.UnlockKeyView]) -> None:
        """Return the key that unlocks locked managers, rotating it first if requested."""

        def build_reply(view: StoreView) -> locks_api.UnlockKeyView:
            return settings.build_unlock_key_view(lookup.require_cluster(view))

        def decide(view: StoreView) -> Transaction:
            return settings.rotate_unlock_key(lookup.require_cluster(view), self._manager.entropy)

        if request.rotate:
            self._write_then_read(turn, decide, build_reply)
        else:
            self._serve_read(turn, request.stale, build_reply)

    @handles(api.TakeBackup)
    def backup(self, request: api.TakeBackup, turn: StreamTurn[api.BackupPart]) -> None:
        self._stream_in_job(turn, send_backup, self._store, self._clock, turn.sink)

    @handles(GetRecoveryStatus)
    def get_recovery_status(self, request: GetRecoveryStatus, turn: Turn[RecoveryStatus]) -> None:
        self._serve_read(turn, False, build_recovery_status)

    @handles(api.GetToken)
    def get_token(self, request: api.GetToken, turn: Turn[api.TokenView]) -> None:
        """Return the join token for a role, rotating it first if requested."""

        def build_reply(view: StoreView) -> api.TokenView:
            tokens = lookup.require_cluster(view).tokens
            token = tokens.manager if request.role is Role.MANAGER else tokens.worker
            return api.TokenView(token, self._manager.get_advertise_address())

        def decide(view: StoreView) -> Transaction:
            fresh = generate_token(
                lookup.require_cluster(view).root_certificate, self._manager.entropy.bytes(SECRET_RANDOM_BYTES)
            )
            return settings.rotate_join_token(view, request.role, fresh)

        if request.rotate:
            self._write_then_read(turn, decide, build_reply)
        else:
            self._serve_read(turn, False, build_reply)


def _get_public_cluster(view: StoreView) -> Cluster:
    return views.redact_cluster(lookup.require_cluster(view))


async def send_backup(store: Ref, clock: Clock, sink: Sink[api.BackupPart]) -> None:
    """Stream a snapshot of the cluster state in chunks, as fast as the client reads them.

    The snapshot is consistent and includes every write that was acknowledged before the request.
    """
    with closing_sink(sink):
        view: StoreView = await store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
        if view.cluster is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster is being created; try again in a moment")
        cluster_id = ClusterId(view.cluster.id)
        snapshot: SnapshotTaken = await store.ask(TakeSnapshot(), timeout_s=SNAPSHOT_TIMEOUT_S)
        for number, chunk in enumerate(snapshot.chunks, 1):
            last = number == len(snapshot.chunks)
            await sink.send(api.BackupPart(chunk, cluster_id, snapshot.index, clock.now(), last))


def _complete_settings(view: StoreView, request: api.UpdateClusterSettings) -> ClusterSettings:
    """Return the cluster settings to store. An older client omits the ingress settings that it does not know, so their
    stored values are kept.
    """
    stored, ingress = lookup.require_cluster(view).settings.ingress, request.settings.ingress
    if not request.supports_routes and ingress == IngressSettings():
        ingress = stored
    elif not request.supports_proxy_protocol and stored.has_proxy_protocol:
        ingress = evolve(ingress, has_proxy_protocol=True)
    return evolve(request.settings, ingress=ingress)
