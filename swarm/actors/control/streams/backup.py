"""Streams the cluster's whole state for a backup.

The state is consistent, and contains everything that was acknowledged before the request.
"""

from __future__ import annotations

from swarm.actors.control.requests import READ_TIMEOUT_S, ending
from swarm.actors.raft.messages import SnapshotTaken, TakeSnapshot
from swarm.actors.store.messages import ReadBarrier
from swarm.model.ids import ClusterId
from swarm.model.store.view import StoreView
from swarm.ports.clock import Clock
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.wire.messages.control import BackupPart

SNAPSHOT_TIMEOUT_S = 60.0
"""Encoding a million objects takes a few seconds."""


async def send_backup(store: Ref, clock: Clock, sink: Sink[BackupPart]) -> None:
    """Send the state piece by piece, as fast as the reader takes it."""
    with ending(sink):
        view: StoreView = await store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
        if view.cluster is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster is being created; try again in a moment")
        cluster_id = ClusterId(view.cluster.id)
        taken: SnapshotTaken = await store.ask(TakeSnapshot(), timeout_s=SNAPSHOT_TIMEOUT_S)
        for number, chunk in enumerate(taken.chunks, 1):
            last = number == len(taken.chunks)
            await sink.send(BackupPart(chunk, cluster_id, taken.index, clock.now(), last))
