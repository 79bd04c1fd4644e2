"""Tests that a failed release stops being reported once the stack runs as declared."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.specs import Dependency, StartCondition
from swarm.model.stacks import FailurePolicy, ReleaseResult, StackDeclaration
from tests.plan.conditions.findings import list_findings
from tests.plan.stacks.world import StackWorld, declare, job, service


def declare_version(number: int) -> StackDeclaration:
    after = (Dependency("shop_migrate", StartCondition.COMPLETED),)
    return declare(job("migrate", f"migrate:{number}"), evolve(service("web", f"web:{number}"), after=after))


@pytest.mark.parametrize("broken", ["web:2", "migrate:2"])
@pytest.mark.parametrize("is_rollback", [False, True])
def test_confirming_the_running_version_ends_the_failure(broken: str, is_rollback: bool) -> None:
    world = StackWorld()
    world.ship(declare_version(1))
    world.broken.add(broken)
    assert world.ship(declare_version(2), FailurePolicy.ROLLBACK).result is ReleaseResult.ROLLED_BACK
    assert list_findings(world, "stack")
    tasks = world.running_ids()
    result = world.roll_back_stack() if is_rollback else world.deploy(declare_version(1))
    world.finish()
    assert (result.release, list_findings(world, "stack"), world.running_ids()) == (3, [], tasks)
    assert world.deploy(declare_version(1)).release == 0


def test_repeating_a_broken_deploy_does_not_end_the_failure() -> None:
    world = StackWorld()
    world.broken.add("web:1")
    for _ in range(2):
        world.ship(declare_version(1))
        assert list_findings(world, "stack")
