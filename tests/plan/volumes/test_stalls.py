"""Tests that a stalled Docker Engine costs a task with a volume neither its run nor its move."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId
from swarm.model.states import VolumeMovePhase
from swarm.plan.backups.sources import find_node_problem
from swarm.plan.stalls import StallsPlanner
from tests.plan.volumes.migration_world import MovingWorld
from tests.plan.volumes.test_migration import get_move_step
from tests.plan.volumes.world import database


def start_database() -> tuple[MovingWorld, str, str]:
    """Return a world with a running database, the database's node, and the other node."""
    world = MovingWorld("w1 w2", StallsPlanner())
    world.create(database())
    world.run()
    (home,) = world.where()
    return world, home, "w2" if home == "w1" else "w1"


def set_stalled(world: MovingWorld, name: str, *kinds: str) -> None:
    node = world.store.node(NodeId(name))
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, stalled=kinds))))


def test_task_with_a_local_volume_stays_and_can_be_backed_up() -> None:
    world, home, _ = start_database()
    before = world.tasks("db")
    set_stalled(world, home, "docker")
    world.pass_time(600)
    assert world.tasks("db") == before
    assert not find_node_problem(world.store, NodeId(home))


@pytest.mark.parametrize("is_target", [False, True])
def test_move_keeps_the_task_running_until_both_engines_respond(is_target: bool) -> None:
    world, home, target = start_database()
    world.move("data", target)
    world.run()
    stalled = target if is_target else home
    set_stalled(world, stalled, "docker")
    world.finish()
    assert (get_move_step(world), world.where()) == (VolumeMovePhase.COPIED, [home])
    set_stalled(world, stalled)
    world.finish()
    assert (get_move_step(world), world.where(), world.problems) == (None, [target], [])
