"""Tests how `swarm volume ls` displays replicas."""

from __future__ import annotations

from swarm.commands.volumes.local import _format_replicas
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Volume
from swarm.model.volumes.replicas import ReplicationPolicy, ReplicationRound, ReplicationState, VolumeReplica
from swarm.wire.messages.volumes import VolumeView


def test_failing_replication_is_shown_next_to_the_last_replica() -> None:
    round = ReplicationRound(NodeId("1"), NodeId("2"), "next", "last", Instant(1000), "volume data is not on its node")
    copies = ReplicationState(ReplicationPolicy(1), (VolumeReplica(NodeId("2"), "w2", "last", Instant(700)),), round)
    view = VolumeView(Volume("data", copies=copies), ("w1",), (), "", round.error)
    assert _format_replicas(view, 1001) == "w2, 5 minutes old"
    assert (
        _format_replicas(view, 1060) == "w2, 6 minutes old; the next copy is failing: see `swarm volume inspect data`"
    )
