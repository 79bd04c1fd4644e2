"""Tests that every kind of rollback keeps a schedule's pause and an autoscaled replica count."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from attrs import evolve

from swarm.model.errors import SwarmError
from swarm.model.ids import NodeId, RevisionNumber
from swarm.model.specs import Autoscale, CronSchedule, MetricKind, Replicated, ScaleMetric, UpdateConfig
from swarm.model.states import FailureAction, TaskState
from swarm.plan.requests.services import rollback_service
from swarm.plan.scaling_revisions import build_scale_transaction
from tests.plan.stacks.world import StackWorld, declare, job, service
from tests.plan.world import World, spec

RUNNING = CronSchedule("0 3 1 1 *")
PAUSED = evolve(RUNNING, is_paused=True)
RULES = Autoscale(2, 5, (ScaleMetric(MetricKind.CPU, 50),))
WIDER_RULES = evolve(RULES, replicas_min=1, replicas_max=9)
Rollback = Callable[[StackWorld], None]


def roll_back_service(world: StackWorld) -> None:
    """Make the request that both `svc rollback` and the Docker API send."""
    world.roll_back("shop_it")


def roll_back_to_revision(world: StackWorld) -> None:
    world.commit(*rollback_service(world.store, "shop_it", RevisionNumber(1), NodeId("m"), world.now)[1])


def roll_back_stack(world: StackWorld) -> None:
    assert world.roll_back_stack().restores == 1
    world.finish()


ROLLBACKS = pytest.mark.parametrize("roll_back", [roll_back_service, roll_back_to_revision, roll_back_stack])


@ROLLBACKS
@pytest.mark.parametrize("new_image", ["dump:1", "dump:2"])
@pytest.mark.parametrize(("before", "now"), [(RUNNING, PAUSED), (PAUSED, RUNNING)])
def test_rollback_undoes_the_update_and_neither_resumes_nor_pauses(
    roll_back: Rollback, new_image: str, before: CronSchedule, now: CronSchedule
) -> None:
    world = StackWorld()
    world.ship(declare(job("it", "dump:1", schedule=before)))
    first = world.service("shop_it").spec
    world.ship(declare(job("it", new_image, schedule=evolve(before, times="0 4 1 1 *"))))
    world.edit("it", schedule=evolve(now, times="0 4 1 1 *"))
    roll_back(world)
    assert world.service("shop_it").spec == evolve(first, schedule=now)


@ROLLBACKS
@pytest.mark.parametrize("schedule", [RUNNING, PAUSED])
def test_a_removed_schedule_returns_as_it_was(roll_back: Rollback, schedule: CronSchedule) -> None:
    world = StackWorld()
    world.ship(declare(job("it", "dump:1", schedule=schedule)))
    world.edit("it", schedule=None)
    roll_back(world)
    assert world.service("shop_it").spec.schedule == schedule


@pytest.mark.parametrize(
    ("roll_back", "by_hand"), [(roll_back_service, False), (roll_back_stack, False), (roll_back_stack, True)]
)
@pytest.mark.parametrize(("replicas", "kept"), [(1, 2), (4, 4), (8, 5)])
def test_rollback_keeps_the_autoscaled_count_within_the_restored_range(
    roll_back: Rollback, by_hand: bool, replicas: int, kept: int
) -> None:
    world = StackWorld()
    world.ship(declare(evolve(service("it", "web:1", autoscale=RULES), mode=Replicated(2))))
    first = world.service("shop_it").spec
    world.ship(declare(service("it", "web:2", autoscale=WIDER_RULES)))
    if by_hand:
        world.edit("it", mode=Replicated(replicas))
    else:
        world.commit(*build_scale_transaction(world.store, world.service("shop_it"), replicas, "load", world.now))
    roll_back(world)
    assert world.service("shop_it").spec == evolve(first, mode=Replicated(kept))


def test_automatic_rollback_keeps_the_autoscaled_count_within_the_restored_range() -> None:
    world, update = World("a b"), UpdateConfig(failure_action=FailureAction.ROLLBACK)
    first = evolve(spec(replicas=2, version="1"), autoscale=RULES, update=update)
    world.create(first)
    world.run()
    world.declare(evolve(spec(replicas=2, version="2"), autoscale=WIDER_RULES, update=update))
    world.run()
    world.commit(*build_scale_transaction(world.store, world.service(), 8, "load", world.now))
    world.report(next(task.id for task in world.tasks() if world.program(task) == "2"), TaskState.FAILED)
    world.pass_time(60)
    assert world.service().spec == evolve(first, mode=Replicated(5))


def test_a_job_that_was_only_paused_has_nothing_to_roll_back() -> None:
    world = StackWorld()
    world.ship(declare(job("it", "dump:1", schedule=RUNNING)))
    world.edit("it", schedule=PAUSED)
    with pytest.raises(SwarmError, match="has no earlier revision"):
        roll_back_service(world)


@pytest.mark.parametrize(("roll_back", "image"), [(roll_back_service, "web:2"), (roll_back_to_revision, "web:1")])
def test_service_rollback_undoes_a_manual_scale_and_no_more_than_asked(roll_back: Rollback, image: str) -> None:
    world = StackWorld()
    for version in ("web:1", "web:2"):
        world.ship(declare(evolve(service("it", version, autoscale=RULES), mode=Replicated(2))))
    world.edit("it", mode=Replicated(5))
    roll_back(world)
    restored = world.service("shop_it").spec
    assert (restored.task.runtime.image, restored.mode) == (image, Replicated(2))
