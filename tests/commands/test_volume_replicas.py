"""What `swarm volume ls` says of copies."""

from __future__ import annotations

from swarm.commands.volumes.local import _copies
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Volume
from swarm.model.volumes.replicas import Copies, Copy, CopyRound, CopyRule
from swarm.wire.messages.volumes import VolumeView


def test_a_copy_that_keeps_failing_is_shown_beside_the_last_one() -> None:
    round = CopyRound(NodeId("1"), NodeId("2"), "next", "last", Instant(1000), "volume data is not on its node")
    copies = Copies(CopyRule(1), (Copy(NodeId("2"), "w2", "last", Instant(700)),), round)
    view = VolumeView(Volume("data", copies=copies), ("w1",), (), "", round.error)
    assert _copies(view, 1001) == "w2, 5 minutes old"
    assert _copies(view, 1060) == "w2, 6 minutes old; the next one fails: see `swarm volume inspect data`"
