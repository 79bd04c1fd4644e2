"""Tests that the work in one scheduler turn is bounded, however many tasks there are to place."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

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


@given(
    limits=st.tuples(st.integers(1, 5), st.sampled_from([1, 4096]), st.sampled_from([2, 1000])),
    node_count=st.integers(2, 7),
    services=st.lists(st.tuples(st.sampled_from([0.1, 0.2, 0.3, 98, 99]), st.sampled_from([1, 3])), max_size=5),
)
@example(limits=(1, 1, 1000), node_count=3, services=[(0.1, 3), (0.2, 1)])
@example(limits=(1, 4096, 2), node_count=3, services=[(98, 1), (99, 1), (0.1, 3)])
def test_planning_settles_with_any_limits(limits, node_count, services) -> None:
    """The pool of the first group is finished, even if the other groups' pools overflow the caches."""
    names = ("turn.NODES_PER_PLAN_MAX", "memory.CACHED_REQUIREMENTS_MAX", "memory.POOL_ENTRIES_MAX")
    with pytest.MonkeyPatch.context() as patch:
        for name, value in zip(names, limits, strict=True):
            patch.setattr(f"swarm.plan.scheduler.{name}", value)
        world = World()
        world.nodes(node_count)
        world.lead()
        for number, (cpus, replicas) in enumerate(services):
            world.service(f"s{number}", cpus=cpus, replicas=replicas)
            world.tasks(f"s{number}", replicas)
        for _ in range(300):
            if world.keys:
                world.step()
    assert not world.keys
    placed = [sum(world.spread(f"s{number}").values()) for number in range(len(services))]
    assert placed == [replicas if cpus < 1 else 0 for cpus, replicas in services]


def test_emptying_the_requirements_cache_also_frees_the_shared_pools(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.plan.scheduler.memory.CACHED_REQUIREMENTS_MAX", 1)
    world = World()
    world.nodes(1)
    for number in range(2):
        world.service(f"s{number}", constraints=(f"node.hostname==gone{number}",))
        world.tasks(f"s{number}", 1)
    world.run()
    assert world.memory is not None and not world.memory.needs and not world.memory._pools
