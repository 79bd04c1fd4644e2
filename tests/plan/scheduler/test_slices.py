"""Tests that the work in one scheduler turn is bounded, however many tasks there are to place."""

from __future__ import annotations

import pytest

from swarm.model.states import NodeState
from tests.plan.scheduler.world import World


def test_large_group_is_placed_in_slices_from_the_same_pool() -> None:
    world = World()
    world.nodes(7)
    world.service("web", replicas=2500)
    world.lead()
    world.tasks("web", 2500)
    built: list[int] = []
    while world.keys:
        world.step()
        assert world.memory is not None
        pool = world.memory.get_group_pool("web.1")
        if pool is not None:
            built.append(pool.changes)
    assert set(built) == {1}
    assert world.plans == 3
    assert sorted(world.spread("web").values()) == [357] * 6 + [358]


def test_planning_settles_with_more_blocked_groups_than_one_plan_examines(monkeypatch: pytest.MonkeyPatch) -> None:
    """A plan that continues with the remaining work must not start over with the blocked groups."""
    monkeypatch.setattr("swarm.plan.scheduler.turn.PLACEMENTS_PER_PLAN_MAX", 2)
    world = World()
    world.node("n1", state=NodeState.DOWN)
    for number in range(7):
        world.service(f"s{number}")
        world.tasks(f"s{number}", 1)
    world.run()
    world.node("n2", state=NodeState.DOWN)
    before = world.plans
    world.run()
    assert world.plans - before <= 7
    assert len(world.wake) == 7


def test_many_nodes_are_read_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.plan.scheduler.turn.NODES_PER_PLAN_MAX", 3)
    world = World()
    world.nodes(10)
    world.service("web", replicas=20)
    world.tasks("web", 20)
    world.run()
    assert world.plans > 6
    assert set(world.spread("web").values()) == {2}
    ids = world.tasks("web", 1)
    world.run()
    assert world.where(ids[0]) == "n00"


def test_full_requirements_cache_does_not_discard_unfinished_pools(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.plan.scheduler.turn.NODES_PER_PLAN_MAX", 1)
    monkeypatch.setattr("swarm.plan.scheduler.memory.CACHED_REQUIREMENTS_MAX", 1)
    world = World()
    world.nodes(3)
    world.lead()
    for name, cpus, replicas in (("web", 0.1, 3), ("worker", 0.2, 1)):
        world.service(name, cpus=cpus, replicas=replicas)
        world.tasks(name, replicas)
    for _ in range(50):
        if world.keys:
            world.step()
    assert not world.keys
    assert [sum(world.spread(name).values()) for name in ("web", "worker")] == [3, 1]
    assert world.memory is not None and len(world.memory.needs) <= 1
