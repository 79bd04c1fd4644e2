"""Generates random histories for CSI volumes that can be attached to only one node at a time.

python -m tests.plan.volumes.csi.histories 10000       # number of histories; prints the seeds that violate an invariant
"""

from __future__ import annotations

import random
import sys

from swarm.model.states import Availability, CsiClaimPhase, NodeState
from swarm.plan.volumes.csi.planner import CsiVolumesPlanner
from swarm.plan.what_if.dry_run import NoConvergenceError
from tests.plan.volumes.csi.world import World, database
from tests.plan.world import list_remaining_changes

ACTIVE, DRAIN = Availability.ACTIVE, Availability.DRAIN


def history(seed: int) -> None:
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


def main(count: str = "10000") -> int:
    """Run the long version of the test. Return exit code 1 if any seed fails."""
    failed = 0
    for seed in range(int(count)):
        try:
            history(seed)
        except (AssertionError, NoConvergenceError) as error:
            failed += 1
            print(f"FAILED seed {seed}: {error}", flush=True)
    print(f"{count} histories: {failed or 'none'} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
