"""Tests for how autoscaling affects a service's rollback target and revision history."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.specs import Autoscale, ClusterSettings, MetricKind, Replicated, ScaleMetric
from swarm.plan.scaling_revisions import build_scale_transaction, list_scale_steps
from tests.plan.world import World, spec

RULES = Autoscale(1, 20, (ScaleMetric(MetricKind.CPU, 70.0),))


def make_world_with_versions(*versions: str, settings: ClusterSettings | None = None) -> World:
    """Return a world with an autoscaled service that has been through these versions."""
    world = World("a b", settings=settings)
    world.create(evolve(spec(replicas=2, version=versions[0]), autoscale=RULES))
    world.run()
    for version in versions[1:]:
        world.declare(evolve(spec(replicas=2, version=version), autoscale=RULES))
        world.pass_time(60)
    return world


def scale(world: World, replicas: int) -> None:
    world.commit(*build_scale_transaction(world.store, world.service(), replicas, "cpu 90 % of 70 % wanted", world.now))
    world.pass_time(60)


@pytest.mark.parametrize("by_hand", [False, True])
def test_rollback_undoes_the_last_update_despite_later_scaling(by_hand: bool) -> None:
    world = make_world_with_versions("1", "2")
    for replicas in (4, 3):
        scale(world, replicas)
    if by_hand:
        world.scale(5)
        world.pass_time(60)
    world.roll_back()
    world.pass_time(60)
    assert world.programs() == ["1"] * (5 if by_hand else 3)


def test_autoscaling_a_new_service_creates_no_rollback_target() -> None:
    world = make_world_with_versions("1")
    scale(world, 4)
    assert world.service().previous is None and world.service().spec.mode == Replicated(4)


def test_autoscaling_does_not_evict_updates_from_the_history() -> None:
    world = make_world_with_versions(
        "1", "2", "3", settings=ClusterSettings(revision_history_limit=5, task_history_limit=1)
    )
    for replicas in (3, 2, 3, 2, 3, 2):
        scale(world, replicas)
    kept = list(world.store.revisions_of(world.service().id))
    assert [revision.number for revision in kept] == [1, 2, 3, 8, 9]
    assert [step.text.partition(":")[0] for step in list_scale_steps(world.store, world.service().id)] == [
        "2 tasks",
        "3 tasks",
    ]
