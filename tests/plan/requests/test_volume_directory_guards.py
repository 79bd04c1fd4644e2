"""Tests the checks that precede the promotion or deletion of a volume's directories."""

import pytest

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.states import NodeState
from swarm.model.volumes.markers import VolumeDirectory, VolumeMarker, start_generation
from swarm.plan.requests.volume_directories import check_primaries, promote_directory
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.volumes.marker_world import OPAQUE, PRIMARY, make_running_marker_world


def test_prune_requires_a_scan_that_shows_the_mounted_primary():
    world = make_running_marker_world()
    primary = VolumeDirectory("data", world.marker("w1"))
    check_primaries(world.store, world.volume(), {"w1": [primary]})
    for scans, reason in [
        ({"w2": [primary]}, "does not confirm"),
        ({"w1": []}, "no longer has"),
        ({"w1": [VolumeDirectory("data", VolumeMarker(PRIMARY, start_generation("other")))]}, "no longer has"),
        ({"w1": [VolumeDirectory("data", primary.marker, set_aside_as="data.lost-2026-12-26")]}, "no longer has"),
    ]:
        with pytest.raises(SwarmError) as refused:
            check_primaries(world.store, world.volume(), scans)
        assert refused.value.code is ErrorCode.PRECONDITION and reason in str(refused.value)


@pytest.mark.parametrize("node", ["down", "opaque", "unreported"])
def test_promotion_requires_a_node_that_can_change_its_volumes(node):
    world = make_running_marker_world(nodes="w1 down opaque")
    world.set_node("down", state=NodeState.DOWN)
    world.put("opaque", VolumeMarker(OPAQUE))
    world.send_report("opaque")
    world.add_node("unreported")
    with pytest.raises(SwarmError) as refused:
        promote_directory(world.store, world.volume(), PromoteDirectory("data", node, is_empty=True), world.ids)
    assert refused.value.code is ErrorCode.PRECONDITION and "cannot change its volumes" in str(refused.value)
