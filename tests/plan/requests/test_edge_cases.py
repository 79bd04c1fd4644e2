"""Tests rare requests: manual job runs, spread preferences that are not labels, and lookups that find nothing."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.specs import Placement, ReplicatedJob
from swarm.model.store.store import Store
from swarm.plan.requests.lookup import find_task, require_cluster
from swarm.plan.requests.services import start_run
from tests.plan.requests.world import ME, NOW, World, check_spec, web


def test_only_a_job_can_be_run_manually() -> None:
    world = World()
    world.service(web())
    job = world.service(web(name="backup", mode=ReplicatedJob()))
    started, _ = start_run(world.store, "backup", ME, NOW)
    assert started.id == job
    assert started.runs
    with pytest.raises(SwarmError) as refused:
        start_run(world.store, "web", ME, NOW)
    assert refused.value.code is ErrorCode.INVALID


def test_spread_preference_that_is_not_a_label_causes_a_warning() -> None:
    world = World()
    world.node("n1")
    placement = Placement(preferences=("node.labels.zone", "node.id", "node.role"))
    (warning,) = check_spec(world.store, web(task=evolve(web().task, placement=placement)))
    assert "node.role" in warning


@pytest.mark.parametrize("name", ["unknown.1", "web.1.id.extra"])
def test_unknown_task_name_is_not_found(name: str) -> None:
    world = World()
    world.task(world.service(web()), 1)
    with pytest.raises(SwarmError) as refused:
        find_task(world.store, name)
    assert refused.value.code is ErrorCode.NOT_FOUND


def test_cluster_is_unavailable_before_bootstrap() -> None:
    with pytest.raises(SwarmError) as refused:
        require_cluster(Store())
    assert refused.value.code is ErrorCode.UNAVAILABLE
