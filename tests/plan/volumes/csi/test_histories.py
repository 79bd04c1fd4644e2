"""Generates random histories for CSI volumes that can be attached to only one node at a time."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.states import Availability, CsiClaimPhase, NodeState
from swarm.plan.volumes.csi.planner import CsiVolumesPlanner
from tests.plan.volumes.csi.world import World, database
from tests.plan.world import list_remaining_changes

ACTIVE, DRAIN = Availability.ACTIVE, Availability.DRAIN


def run_history(seed: int) -> None:
    """Run one history in which nodes are drained, fail and return, replies are lost, and leaders change.

    The world checks every attachment and mount.
    """
    draw = random.Random(seed)
    world = World("w1 w2 w3")
    for name in ("data", "more"):
        world.make(name)
        world.create(database(f"of-{name}", name))
    world.fault = lambda method: draw.choice(("", "", "refuse", "lose"))
    for _ in range(12):
        node = draw.choice(("w1", "w2", "w3"))
        match draw.randrange(6):
            case 0:
                world.set_node(node, availability=draw.choice((ACTIVE, DRAIN)))
            case 1:
                world.lose(node)
            case 2:
                world.set_node(node, state=NodeState.READY)
            case 3:
                world.new_leader()
            case 4:
                world.declare(database("of-data", image=str(draw.random())))
            case _:
                world.busy ^= {node}
        world.pass_time(draw.choice((0, 1, 30)))
    world.fault, world.busy = lambda method: "", set()
    for name in ("w1", "w2", "w3"):
        world.set_node(name, state=NodeState.READY, availability=ACTIVE)
    world.pass_time(300)
    assert len(world.where("of-data")) == len(world.where("of-more")) == 1
    assert all(
        [claim.step for claim in world.volume(name).claims] == [CsiClaimPhase.ATTACHED] for name in ("data", "more")
    )
    assert list_remaining_changes(world, [CsiVolumesPlanner()]) == []


@settings(max_examples=60)
@given(st.integers(0, 1 << 32))
def test_single_node_volume_is_never_on_two_nodes(seed: int) -> None:
    run_history(seed)


@pytest.mark.stories
def test_many_histories_violate_no_invariant(seeds) -> None:
    for seed in seeds(budget_s=10):
        run_history(seed)
